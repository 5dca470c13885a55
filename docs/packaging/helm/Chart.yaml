apiVersion: v2
name: kvorum
description: A replicated, durable key-value server for Redis, etcd, Consul and Memcached clients
version: 0.1.6
appVersion: 0.1.6
kubeVersion: ">=1.26.0-0"
