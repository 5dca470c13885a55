//! Uploads under the rules and the gaps of the various servers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::thread;

use super::commands::fill;
use super::*;
use crate::support::bucket::Fault;
use crate::support::bucket::web::{Request, response};
use crate::support::machines::Machines;

const DENIED: Fault = Fault::Error(403, "AccessDenied");

/// Returns a store whose backup needs one request, and one whose backup needs parts.
fn small_and_large() -> [Cluster; 2] {
    [1, 9].map(|mebibytes| {
        let cluster = Cluster::start(1);
        fill(&cluster, mebibytes);
        cluster
    })
}

/// Returns `kvorum backup` or `kvorum export` to a key of the bucket.
fn upload(bucket: &Bucket, cluster: &Cluster, verb: &str, key: &str) -> Command {
    bucket.command(&format!("{verb} s3://backups/{key} -u {}", cluster.address(1)))
}

fn put(bucket: &Bucket, key: &str, bytes: &[u8]) {
    bucket.with_objects(|it| it.insert(key.into(), bytes.into()));
}

fn get(bucket: &Bucket, key: &str) -> Vec<u8> {
    bucket.with_objects(|it| it[key].clone())
}

fn empty_listing() -> Fault {
    Fault::Reply(response(200, "", "<ListBucketResult/>"))
}

#[test]
fn a_key_that_cannot_list_uploads_only_where_the_server_protects_objects() {
    let servers: [fn(&Request) -> Option<Fault>; 2] = [
        |it| it.is_creation().then_some(Fault::Unconditional),
        |it| match it.headers.contains_key("if-none-match") {
            true => Some(Fault::Error(501, "NotImplemented")),
            false => it.is_creation().then_some(Fault::Unconditional),
        },
    ];
    for cluster in small_and_large() {
        let bucket = Bucket::in_memory();
        let backup = |key| upload(&bucket, &cluster, "backup", key);
        put(&bucket, "old.kv", b"old");
        for server in servers {
            bucket.set_faults(move |it| it.is_listing().then_some(DENIED).or(server(it)));
            assert_has(&error_of(&mut backup("old.kv")), "allow s3:ListBucket");
            let export = error_of(&mut upload(&bucket, &cluster, "export", "old.kv"));
            assert_has(&export, "allow s3:ListBucket");
            bucket.set_faults(server);
            assert_has(&error_of(&mut backup("old.kv")), "already exists");
            succeeds(&mut backup("listed.kv"));
            bucket.with_objects(|it| it.remove("listed.kv")).unwrap();
        }
        bucket.set_faults(|it| it.is_listing().then_some(DENIED));
        succeeds(&mut backup("new.kv"));
        assert_has(&error_of(&mut backup("old.kv")), "choose another name");
        assert_eq!((get(&bucket, "old.kv"), bucket.unfinished_uploads()), (b"old".into(), 0));
    }
}

#[test]
fn a_key_that_may_only_write_takes_each_name_once_on_garage() {
    for cluster in small_and_large() {
        let bucket = Bucket::like_garage();
        let backup = |key| upload(&bucket, &cluster, "backup", key);
        succeeds(&mut backup("a/listed.kv"));
        bucket.set_faults(|it| it.is_listing().then_some(DENIED));
        succeeds(&mut backup("a/new.kv"));
        run(&cluster, "SET later write");
        // Each check deletes the marker, and must put it back.
        for key in ["a/listed.kv", "a/new.kv", "a/new.kv"] {
            let first = get(&bucket, key);
            assert_has(&error_of(&mut backup(key)), "already exists");
            assert!(get(&bucket, key) == first);
        }
        succeeds(&mut backup("b/new.kv"));
        bucket.set_faults(|it| {
            (it.is_listing() || it.query.contains_key("delete")).then_some(DENIED)
        });
        assert_has(&error_of(&mut backup("a/other.kv")), "allow s3:DeleteObject");
        assert_eq!((bucket.keys("other").len(), bucket.unfinished_uploads()), (0, 0));
    }
}

#[test]
fn a_server_may_protect_objects_only_from_small_uploads() {
    let (bucket, [small, large]) = (Bucket::in_memory(), small_and_large());
    put(&bucket, "old.kv", b"old");
    bucket.set_faults(|it| {
        it.is_listing().then_some(DENIED).or(it.is_completion().then_some(Fault::Unconditional))
    });
    succeeds(&mut upload(&bucket, &small, "backup", "new.kv"));
    assert_has(&error_of(&mut upload(&bucket, &large, "backup", "old.kv")), "allow s3:ListBucket");
    assert_eq!(get(&bucket, "old.kv"), b"old");
}

#[test]
fn an_object_that_appears_during_an_upload_is_kept_and_reported() {
    let (bucket, [_, cluster]) = (Bucket::in_memory(), small_and_large());
    let backup = || upload(&bucket, &cluster, "backup", "same.kv");
    succeeds(&mut backup());
    let other = vec![7; get(&bucket, "same.kv").len()];
    put(&bucket, "same.kv", &other);
    // It appears with the first part, on a server that ignores the condition.
    let mut has_appeared = false;
    bucket.set_faults(move |it| {
        has_appeared |= it.method == "PUT";
        let hidden = (it.is_listing() && !has_appeared).then(empty_listing);
        hidden.or(it.is_creation().then_some(Fault::Unconditional))
    });
    assert_has(&error_of(&mut backup()), "choose another name");
    // It appears at the last moment, and its size is that of the upload.
    let mut has_appeared = false;
    bucket.set_faults(move |it| {
        has_appeared |= it.is_creation();
        (it.is_listing() && !has_appeared).then(empty_listing)
    });
    assert_has(&error_of(&mut backup()), "choose another name");
    assert!(get(&bucket, "same.kv") == other);
}

#[test]
fn an_upload_whose_response_is_lost_succeeds() {
    for cluster in small_and_large() {
        let (bucket, mut cut) = (Bucket::in_memory(), Some(Fault::Cut(0)));
        bucket.set_faults(move |it| cut.take_if(|_| it.is_creation()));
        succeeds(&mut upload(&bucket, &cluster, "backup", "today.kv"));
    }
}

#[test]
fn no_name_becomes_both_an_object_and_a_prefix() {
    let (bucket, cluster) = (Bucket::in_memory(), Cluster::start(1));
    put(&bucket, "a/store/timeline/log", b"archive");
    put(&bucket, "old.kv", b"backup");
    for (can_list, remedy) in [(true, "is a prefix"), (false, "cannot hide an archive")] {
        bucket.set_faults(move |it| (it.is_listing() && !can_list).then_some(DENIED));
        for verb in ["backup", "export"] {
            let error = |key| error_of(&mut upload(&bucket, &cluster, verb, key));
            for key in ["a", "a/store", "a/store/timeline"] {
                assert_has(&error(key), remedy);
            }
            assert_has(&error("old.kv/a/new.kv"), "old.kv names an object");
        }
    }
    assert_eq!(bucket.keys("").len(), 2);
    bucket.heal();
    succeeds(&mut upload(&bucket, &cluster, "backup", "a/stor"));
}

#[test]
fn an_export_to_a_bucket_equals_one_to_a_pipe() {
    let (bucket, cluster) = (Bucket::in_memory(), Cluster::start(1));
    run(&cluster, "SET key value");
    succeeds(&mut upload(&bucket, &cluster, "export", "keys.json"));
    let piped = bucket.command("export - -u").arg(cluster.address(1)).run().stdout;
    assert_eq!(get(&bucket, "keys.json"), piped);
    succeeds(&mut upload(&bucket, &cluster, "export --format rdb", "dump.rdb"));
    assert!(get(&bucket, "dump.rdb").starts_with(b"REDIS"));
    assert_has(&error_of(&mut upload(&bucket, &cluster, "export", "dump.rdb")), "already exists");
}

#[test]
fn all_groups_of_a_store_go_into_one_object() {
    let (bucket, mut machines) = (Bucket::in_memory(), Machines::prepare(1, "--groups=2"));
    machines.launch(1, "");
    machines.settle();
    let client = machines.client();
    (0..20).for_each(|at| _ = client.set(format!("key:{at}"), vec![b'x'; 1 << 20]).unwrap());
    succeeds(machines.command("backup s3://backups/all.kv").envs(bucket.environment()));
    assert!(bucket.take_requests().iter().any(Request::is_completion));
    let export = succeeds(&mut bucket.command("export --keys-only --from s3://backups/all.kv -"));
    assert_eq!(export.lines().count(), 20);
}

/// Makes the first upload in parts impossible to complete, as a concurrent request does on AWS.
fn conflict_once(bucket: &Bucket) {
    let mut first = None;
    bucket.set_faults(move |it| {
        let id = it.query.get("uploadId").filter(|_| it.is_completion())?;
        let is_first = first.get_or_insert_with(|| id.clone()) == id;
        is_first.then_some(Fault::Error(409, "ConditionalRequestConflict"))
    });
}

#[test]
fn a_conflict_at_the_completion_starts_a_new_upload() {
    let bucket = Bucket::in_memory();
    let mut cluster = Cluster::prepare_at(vec![bucket.place()], 1, &[]);
    cluster.start_node(1);
    fill(&cluster, 9);
    let completions = || bucket.take_requests().iter().filter(|it| it.is_completion()).count();
    conflict_once(&bucket);
    succeeds(&mut upload(&bucket, &cluster, "backup", "today.kv"));
    succeeds(&mut bucket.command("snapshot verify s3://backups/today.kv"));
    assert_eq!((completions(), bucket.unfinished_uploads()), (2, 0));

    conflict_once(&bucket);
    cluster.terminate(1);
    cluster.start_node_with(1, &["--archive-dir", ARCHIVE]);
    write_until(&cluster, "there is a base", || !bucket.keys("snapshot-").is_empty());
    assert_eq!(completions(), 2);
}

#[test]
fn a_refusal_is_reported_although_the_server_has_not_read_the_body() {
    let (bucket, cluster) = (Bucket::in_memory(), Cluster::start(1));
    fill(&cluster, 7);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            _ = stream.write_all(&match head.starts_with("GET") {
                true => response(200, "", "<ListBucketResult/>"),
                false => response(400, "", "<Error><Code>QuotaExceeded</Code></Error>"),
            });
        }
    });
    let mut backup = upload(&bucket, &cluster, "backup", "today.kv");
    assert_has(&error_of(backup.env("AWS_ENDPOINT_URL", endpoint)), "QuotaExceeded (HTTP 400)");
}

#[test]
fn a_refusal_by_kms_names_its_permissions() {
    let (bucket, cluster) = (Bucket::in_memory(), Cluster::start(1));
    let message = "User: u is not authorized to perform: kms:GenerateDataKey on resource: k";
    let body = format!("<Error><Code>AccessDenied</Code><Message>{message}</Message></Error>");
    bucket.set_faults(move |it| it.is_creation().then(|| Fault::Reply(response(403, "", &body))));
    let error = error_of(&mut upload(&bucket, &cluster, "backup", "today.kv"));
    assert!(error.contains("kms:Decrypt") && !error.contains("s3:PutObject"), "{error}");
}

fn signs_and_encrypts(bucket: &Bucket) {
    for (at, cluster) in small_and_large().iter().enumerate() {
        let mut backup = upload(bucket, cluster, "backup", &format!("{at}.kv"));
        succeeds(backup.env("AWS_SSE_KMS_KEY_ID", "test-key"));
        let mut verify = bucket.command(&format!("snapshot verify s3://backups/{at}.kv"));
        succeeds(verify.env("AWS_SSE_KMS_KEY_ID", "test-key"));
        assert_has(&error_of(backup.env("AWS_SERVER_SIDE_ENCRYPTION", "kms")), "expected aws:kms");
    }
    for request in bucket.take_requests() {
        let header = |name| request.headers.get(name).map_or("", String::as_str);
        assert_has(header("authorization"), "Signature=");
        assert_eq!(header("x-amz-content-sha256").len(), 64);
        let starts_object = request.method == "PUT" && request.query.is_empty()
            || request.query.contains_key("uploads");
        let encryption =
            ["x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"];
        let expected = if starts_object { ["aws:kms", "test-key"] } else { ["", ""] };
        assert_eq!(encryption.map(header), expected, "{request:?}");
    }
}

#[test]
fn requests_have_the_headers_that_policies_require() {
    signs_and_encrypts(&Bucket::in_memory());
}

mod programs {
    use super::*;

    #[test]
    fn real_minio_encrypts_with_a_kms_key() {
        Bucket::on_minio().iter().for_each(signs_and_encrypts);
    }

    #[test]
    fn real_minio_protects_objects_from_a_key_that_cannot_list() {
        let Some(bucket) = Bucket::on_minio() else { return };
        bucket.set_faults(|it| it.is_listing().then_some(DENIED));
        for (cluster, key) in small_and_large().iter().zip(["small.kv", "large.kv"]) {
            succeeds(&mut upload(&bucket, cluster, "backup", key));
            assert_has(&error_of(&mut upload(&bucket, cluster, "backup", key)), "another name");
        }
    }
}
