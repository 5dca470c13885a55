//! The checks of settings that are valid alone, but conflict with each other.

use kvorum_bucket::Address;

use crate::error::{ConfigError, Conflict};
use crate::{Config, LISTEN_DEFAULT, RawConfig, TlsMode, value};

impl Config {
    pub(crate) fn check(&self, raw: &RawConfig) -> Result<(), ConfigError> {
        if self.heartbeat_ms >= self.election_timeout_ms {
            let origin = raw.origin(&["heartbeat_ms", "election_timeout_ms"]);
            return Err(Conflict::HeartbeatTooSlow {
                heartbeat_ms: self.heartbeat_ms,
                election_timeout_ms: self.election_timeout_ms,
            }
            .at(origin));
        }
        let own = self.members.as_ref().and_then(|members| members.get(self.id));
        let listen = self.listen.as_deref().or(own.map(|own| own.client.as_str()));
        let listen = listen.unwrap_or(LISTEN_DEFAULT);
        if !listen.ends_with(":0") && self.peer_listen.as_deref() == Some(listen) {
            let origin = raw.origin(&["peer_listen", "listen"]);
            return Err(Conflict::SameListen { address: listen.to_owned() }.at(origin));
        }
        self.check_additional_ports(listen, raw)?;
        self.check_tls(raw)?;
        if self.audit_reads && self.audit_log_file.is_none() {
            return Err(Conflict::AuditReadsWithoutFile.at(raw.origin(&["audit_reads"])));
        }
        if raw.get("archive_interval").is_some()
            && !self.archive_dir.as_deref().is_some_and(Address::is_one)
        {
            let conflict = Conflict::NoEffectWithout { required: "archive_dir s3://BUCKET" };
            return Err(conflict.at(raw.origin(&["archive_interval"])));
        }
        for (key, required) in
            [("unix_socket_mode", "unix_socket"), ("archive_retention", "archive_dir")]
        {
            if raw.get(key).is_some() && raw.get(required).is_none() {
                return Err(Conflict::NoEffectWithout { required }.at(raw.origin(&[key])));
            }
        }
        if self.members.is_some() && !self.join.is_empty() {
            return Err(Conflict::JoinWithMembers.at(raw.origin(&["join"])));
        }
        if let Some(peer_listen) = &self.peer_listen
            && self.members.as_ref().is_some_and(|members| members.members().len() > 1)
            && !self.proves_peers()
            && value::is_open(peer_listen)
        {
            let origin = raw.origin(&["peer_listen", "member", "learner"]);
            return Err(Conflict::OpenPeerPort { address: peer_listen.clone() }.at(origin));
        }
        // Without a member list the number of voters is unknown until the log is recovered.
        if self.members.is_some() {
            self.quorums_fit(self.voter_count())
                .map_err(|(key, conflict)| conflict.at(raw.origin(&[key])))?;
        }
        Ok(())
    }

    /// Compares W and R with a number of voters, such as that of the recovered log.
    ///
    /// # Errors
    /// A quorum that asks for more voters than there are.
    pub fn check_quorums(&self, voters: usize) -> Result<(), ConfigError> {
        self.quorums_fit(voters).map_err(|(_, conflict)| conflict.at(None))
    }

    /// Checks that each additional port has an address of its own. `listen` is the client address,
    /// which only the cluster port may share.
    fn check_additional_ports(&self, listen: &str, raw: &RawConfig) -> Result<(), ConfigError> {
        let [cluster, sentinel, etcd] = [&self.cluster_port, &self.sentinel_port, &self.etcd_port]
            .map(|port| port.as_ref().map(|port| port.listen.as_str()));
        let memcached = self.memcached.as_ref().map(|port| port.listen.as_str());
        let mut used = vec![Some(listen), self.peer_listen.as_deref()];
        for (key, purpose, address) in [
            ("resp_listen", "RESP", self.resp_listen.as_deref()),
            ("http_listen", "HTTP", self.http_listen.as_deref()),
            ("console_listen", "the console", self.console_listen.as_deref()),
            ("sentinel_listen", "Sentinel clients", sentinel),
            ("etcd_listen", "etcd clients", etcd),
            ("memcached_listen", "Memcached clients", memcached),
            ("consul_listen", "Consul clients", self.consul.listen.as_deref()),
            ("dns_listen", "DNS", self.consul.dns_listen.as_deref()),
            ("cluster_listen", "cluster clients", cluster.filter(|cluster| *cluster != listen)),
        ] {
            if let Some(address) = address.filter(|address| !address.ends_with(":0"))
                && used.contains(&Some(address))
            {
                let conflict = Conflict::AddressInUse { address: address.to_owned(), purpose };
                return Err(conflict.at(raw.origin(&[key])));
            }
            used.push(address);
        }
        Ok(())
    }

    /// Checks that each TLS setting has the files that it needs.
    fn check_tls(&self, raw: &RawConfig) -> Result<(), ConfigError> {
        let files = [&self.tls_cert_file, &self.tls_key_file, &self.tls_ca_cert_file];
        if self.peer_tls != TlsMode::Off && files.into_iter().any(Option::is_none) {
            return Err(Conflict::PeerTlsWithoutFiles.at(raw.origin(&["peer_tls"])));
        }
        let is_unset = |key| raw.get(key).is_none();
        if is_unset("tls_cert_file") != is_unset("tls_key_file")
            || is_unset("tls_cert_file") && self.client_tls != TlsMode::Off
        {
            let origin = raw.origin(&["tls_cert_file", "tls_key_file", "tls"]);
            return Err(Conflict::TlsWithoutFiles.at(origin));
        }
        if self.tls_require_client_cert && is_unset("tls_ca_cert_file") {
            let origin = raw.origin(&["tls_require_client_cert"]);
            return Err(Conflict::ClientCertWithoutAuthority.at(origin));
        }
        Ok(())
    }

    fn quorums_fit(&self, voters: usize) -> Result<(), (&'static str, Conflict)> {
        for (key, quorum) in
            [("write_quorum", self.write_quorum), ("read_quorum", self.read_quorum)]
        {
            if quorum.size(voters).is_none() {
                return Err((key, Conflict::QuorumTooLarge { key, quorum, voters }));
            }
        }
        Ok(())
    }
}
