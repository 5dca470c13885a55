//! The manual as an mdBook site.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::process::Run as _;
use crate::{files_below, pages, root, support};

/// Deleted pages that files of release 0.1.2 name, so the site must redirect them.
const REDIRECTED: [&str; 2] = ["consistency.md", "containers.md"];

#[test]
fn each_page_is_in_the_summary() {
    let summary = fs::read_to_string(root().join("docs/SUMMARY.md")).expect("it is text");
    let pages = pages();
    let names = pages.iter().filter_map(|page| page.path.strip_prefix("docs/"));
    let missing: Vec<_> = names
        .filter(|name| name.ends_with(".md") && *name != "SUMMARY.md")
        .filter(|name| !summary.contains(&format!("]({name})")))
        .collect();
    assert!(missing.is_empty(), "docs/SUMMARY.md does not list {missing:?}");
}

/// Yields the values of an attribute in all tags.
fn attributes<'a>(html: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let start = format!(" {name}=\"");
    let tags = html.split('<').filter_map(|rest| rest.split('>').next());
    tags.filter_map(move |tag| tag.split_once(&start)?.1.split('"').next())
}

/// Returns the links and redirects that lead to no file or anchor within the site.
fn broken_links(site: &Path) -> Vec<String> {
    let read = |path: PathBuf| (path.clone(), fs::read_to_string(path).unwrap_or_default());
    let files: BTreeMap<_, _> = files_below(site).into_iter().map(read).collect();
    let resolves = |from: &Path, link: &str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let file = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
        let target = file.canonicalize().ok().and_then(|file| files.get(&file));
        target.is_some_and(|html| anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\"")))
    };
    let mut links = Vec::new();
    for (path, html) in files.iter().filter(|(path, _)| path.extension() == Some("html".as_ref())) {
        links.extend(attributes(html, "href").chain(attributes(html, "src")).map(|to| (path, to)));
    }
    // A script redirects the sections, so their targets are in no attribute.
    let settings = site.join("book.toml");
    let (_, redirects) = files[&settings].split_once("[output.html.redirect]").expect("a table");
    links.extend(redirects.lines().filter_map(|line| Some((&settings, line.split('"').nth(3)?))));
    // "/" is the base address of the 404 page.
    links.retain(|(from, to)| !to.contains("://") && *to != "/" && !resolves(from, to));
    links.iter().map(|(from, to)| format!("{}: {to}", from.display())).collect()
}

mod programs {
    use super::*;

    #[test]
    fn the_site_builds_and_its_links_resolve() {
        let installed = |folder: PathBuf| Some(folder.join("mdbook")).filter(|file| file.exists());
        let path = std::env::var_os("PATH").expect("it is set");
        let mut folders = [root().join("target/programs/mdbook/bin")].to_vec();
        folders.extend(std::env::split_paths(&path));
        let Some(mdbook) = folders.into_iter().find_map(installed) else {
            return support::skipped(
                "the manual's site",
                "mdbook is missing; run tests/install --all",
            );
        };
        let output = Command::new(mdbook).args(["build", "docs"]).current_dir(root()).run();
        let log = String::from_utf8_lossy(&output.stderr);
        // mdBook only warns about text such as <KEY>, which a browser would hide.
        assert!(output.status.success() && !log.contains("WARN"), "{log}");

        let site = root().join("target/book").canonicalize().expect("the site is there");
        let broken = broken_links(&site);
        assert!(broken.is_empty(), "{}", broken.join("\n"));
        for page in REDIRECTED {
            assert!(site.join(page).with_extension("html").exists(), "{page} has no redirect");
        }
        let is_index = |file: &PathBuf| file.to_string_lossy().contains("/searchindex");
        let index = files_below(&site).into_iter().find(is_index).expect("the site is searchable");
        assert!(fs::read_to_string(index).expect("it is text").contains("errors.html#exit-codes"));
    }
}
