//! The clients that only `tests/install --all` installs.

use super::{Library, check_on_cluster, check_with_credentials};
use crate::support::{program, skipped, try_tool};

/// Debian installs pylibmc for its own interpreter.
fn debian_python(name: &str) -> Library<'_> {
    Library { interpreter: "/usr/bin/python3", ..Library::python(name) }
}

#[test]
fn pylibmc_and_meta_memcache() {
    let [text, binary] = ["pylibmc-text", "pylibmc-binary"].map(debian_python);
    check_on_cluster(&[text, binary, Library::python("meta-memcache")]);
    check_with_credentials("optional", &[binary]);
}

#[test]
fn django_cache_and_sessions() {
    let pylibmc = debian_python("django-pylibmc");
    check_on_cluster(&[Library::python("django-pymemcache"), pylibmc]);
    check_with_credentials("optional", &[pylibmc]);
}

#[test]
fn php_class_and_sessions() {
    let php = |name| Library { interpreter: "php", script: "client.php", name };
    let [text, binary, sessions] = ["php-text", "php-binary", "php-sessions"].map(php);
    check_on_cluster(&[text, binary, sessions]);
    check_with_credentials("optional", &[binary, sessions]);
}

#[test]
fn dalli_with_the_binary_protocol() {
    let dalli = Library { interpreter: "ruby", script: "client.rb", name: "dalli-binary" };
    check_on_cluster(&[dalli]);
    check_with_credentials("required", &[dalli]);
}

/// Dalli cannot authenticate in this protocol.
#[test]
fn dalli_with_the_meta_protocol() {
    let Some(ruby) = program("ruby", "ruby") else { return };
    if try_tool(&ruby, &["-e", "require 'dalli'"]).is_err() {
        return skipped(
            "Dalli's meta protocol",
            "tests/install --all could not install the gem of Dalli 5",
        );
    }
    check_on_cluster(&[Library { interpreter: &ruby, script: "client.rb", name: "dalli-meta" }]);
}

#[test]
fn pymemcache_python_memcached_and_memjs() {
    let pymemcache = Library::python("pymemcache");
    let memjs = Library { interpreter: "node", script: "client.js", name: "memjs" };
    check_on_cluster(&[pymemcache, Library::python("python-memcached"), memjs]);
    check_with_credentials("optional", &[pymemcache, memjs]);
}
