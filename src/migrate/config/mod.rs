//! Converts a `redis.conf` to kvorum's settings.
