//! Starts real servers that are compatible with S3.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::{ACCESS_KEY, Bucket, SECRET_KEY};
use crate::ports::free_address;
use crate::process::{Process, Run as _};
use crate::{poll, program};

impl Bucket {
    /// Starts SeaweedFS, which verifies signatures. Reports the test as skipped if it is missing.
    pub fn on_seaweedfs() -> Option<Bucket> {
        let mut weed = Command::new(program("seaweedfs", "weed")?);
        let (directory, address) = (tempfile::tempdir().unwrap(), free_address());
        let identities = serde_json::json!({"identities": [{
            "name": "test",
            "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
            "actions": ["Admin", "Read", "Write", "List"],
        }]});
        fs::write(directory.path().join("s3.json"), identities.to_string()).unwrap();
        let port = |address: &str| address.rsplit(':').next().unwrap().to_owned();
        weed.current_dir(&directory).args(["server", "-dir=.", "-s3", "-s3.config=s3.json"]);
        weed.args(["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
        weed.args(["-master.volumeSizeLimitMB=128", "-volume.max=50", "-s3.port.iceberg=0"]);
        weed.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        weed.arg(format!("-s3.port={}", port(&address)));
        for service in ["master", "volume", "filer"] {
            weed.arg(format!("-{service}.port={}", port(&free_address())));
        }
        for service in ["master", "volume", "filer", "s3"] {
            weed.arg(format!("-{service}.port.grpc={}", port(&free_address())));
        }
        Some(Bucket::on(&mut weed, directory, address))
    }

    /// Starts MinIO, which verifies signatures, and encrypts with the KMS key `test-key` on
    /// request. Reports the test as skipped if it is missing.
    pub fn on_minio() -> Option<Bucket> {
        let mut minio = Command::new(program("minio", "minio")?);
        let (directory, address) = (tempfile::tempdir().unwrap(), free_address());
        minio.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)]);
        minio.envs(
            ["UPDATE", "BROWSER", "CALLHOME_ENABLE"].map(|it| (format!("MINIO_{it}"), "off")),
        );
        minio.env("MINIO_KMS_SECRET_KEY", format!("test-key:{}=", "A".repeat(43)));
        minio.env("HOME", directory.path()).current_dir(&directory);
        minio.args(["server", "--quiet", "--address", &address, "data"]);
        Some(Bucket::on(&mut minio, directory, address))
    }

    /// Starts moto, which follows AWS's behaviour. Reports the test as skipped if it is missing.
    pub fn on_moto() -> Option<Bucket> {
        let (script, address) = (program("moto", "moto_server")?, free_address());
        let mut moto = Command::new("python3");
        moto.env("PYTHONPATH", Path::new(&script).ancestors().nth(2).unwrap());
        moto.args([&script, "--host=127.0.0.1", "--port", address.rsplit(':').next().unwrap()]);
        Some(Bucket::on(&mut moto, tempfile::tempdir().unwrap(), address))
    }

    fn on(server: &mut Command, directory: TempDir, address: String) -> Bucket {
        let process = Process::start(server);
        let put = |path: &str| {
            let mut curl = Command::new("curl");
            curl.args(["--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "-XPUT"]);
            curl.args(["-Hx-amz-content-sha256: UNSIGNED-PAYLOAD", "--user"]);
            curl.args([format!("{ACCESS_KEY}:{SECRET_KEY}"), format!("http://{address}/{path}")]);
            curl.run().status.success().then_some(())
        };
        poll(Duration::from_millis(200), "the bucket is created", || put("backups"));
        Bucket::behind_proxy(Some(address), Some((process, directory)))
    }
}
