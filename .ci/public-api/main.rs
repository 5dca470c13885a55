//! Lists and compares public APIs for `.ci/api`.
//!
//! A listing has one line per item: `PUBLIC_PATH: DECLARATION`. The `public-api` crate renders the
//! declarations. It does not show which additions break users, so a type or trait that is closed
//! to additions has one more line: `PUBLIC_PATH: exhaustive MEMBER...`.
//!
//! Unlike `cargo-semver-checks`, it follows re-exports from other crates, such as `Quorum`.

use std::collections::{BTreeSet, HashMap};
use std::{env, fs, process};

use public_api::{Builder, PublicItem, tokens::Token};
use serde_json::Value;

const EXHAUSTIVE: &str = ": exhaustive";

/// Traits that rustdoc lists, but that stable Rust cannot name.
const UNSTABLE: [&str; 2] = ["core::Freeze for", "core::UnsafeUnpin for"];

fn main() {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["list", directory, name] => {
            let mut lister = Lister { directory, crates: HashMap::new() };
            let lines = BTreeSet::from_iter(&lister.list(name).lines);
            lines.iter().for_each(|line| println!("{line}"));
        }
        ["breaks", old, new] => breaks(&read(old), &read(new)).for_each(|line| println!("{line}")),
        _ => fail("expected `list JSON_DIRECTORY CRATE` or `breaks OLD_LISTING NEW_LISTING`"),
    }
}

fn fail(message: &str) -> ! {
    eprintln!(".ci/api: {message}");
    process::exit(2)
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| fail(&format!("cannot read {path}: {error}")))
}

/// Returns a message for each line of `old` that `new` does not satisfy.
fn breaks<'a>(old: &'a str, new: &'a str) -> impl Iterator<Item = String> + 'a {
    // A function may become `const`.
    let without_const = |line: &str| line.replace(" const fn ", " fn ");
    // A Rust release may move a definition, such as `io::Error`, and re-export it from `std`.
    let in_std = |line: &str| line.replace("core::", "std::").replace("alloc::", "std::");
    let kept: BTreeSet<_> =
        new.lines().map(in_std).flat_map(|line| [without_const(&line), line]).collect();
    let exhaustive: HashMap<_, _> =
        new.lines().filter_map(|line| line.split_once(EXHAUSTIVE)).collect();
    old.lines().filter(move |line| !kept.contains(&in_std(line))).filter_map(move |line| {
        let Some((path, members)) = line.split_once(EXHAUSTIVE) else {
            return Some(format!("{line}  (removed or changed)"));
        };
        let Some(now) = exhaustive.get(path) else {
            return Some(format!("{path}: can no longer be constructed, matched or implemented"));
        };
        let is_new = |name: &&str| !members.split(' ').any(|member| member == *name);
        let added: Vec<&str> = now.split_whitespace().filter(is_new).collect();
        (!added.is_empty()).then(|| format!("{path}: users must now handle {}", added.join(", ")))
    })
}

#[derive(Default)]
struct Listing {
    lines: Vec<String>,
    /// A public path for each path of a definition, by which other crates refer to an item.
    public_paths: HashMap<String, String>,
}

struct Lister<'a> {
    /// The directory of rustdoc's JSON files.
    directory: &'a str,
    crates: HashMap<String, Listing>,
}

impl Lister<'_> {
    fn list(&mut self, name: &str) -> &Listing {
        if !self.crates.contains_key(name) {
            let listing = self.load(name);
            self.crates.insert(name.to_owned(), listing);
        }
        &self.crates[name]
    }

    fn load(&mut self, name: &str) -> Listing {
        let file = format!("{}/{name}.json", self.directory);
        if !fs::exists(&file).unwrap_or(false) {
            fail(&format!("rustdoc skipped {name}; add it to .ci/public-api/rustdoc"));
        }
        let builder = Builder::from_rustdoc_json(&file).omit_blanket_impls(true).sorted(false);
        let api = builder.build().unwrap_or_else(|error| {
            fail(&format!("cannot parse {file}: {error}; match public-api's version to rustdoc's"))
        });
        let json: Value = serde_json::from_str(&read(&file)).expect("public-api has parsed it");

        let mut listing = Listing::default();
        // The latest visit of each item, with its public path. The order is depth-first.
        let mut visited: HashMap<u32, (&Value, String)> = HashMap::new();
        for public in api.items() {
            let id = public.id().0.to_string();
            let item = &json["index"][&id];
            let (parent, path) = match public.parent_id().map(|id| &visited[&id.0]) {
                Some((parent, path)) if parent["module"].is_null() => {
                    match item["inner"].get("variant") {
                        Some(_) => (*parent, format!("{path}::{}", text(&item["name"]))),
                        None => (*parent, path.clone()),
                    }
                }
                _ => (&Value::Null, first_path(public)),
            };
            let inner = &item["inner"];
            visited.insert(public.id().0, (inner, path.clone()));
            listing.public_paths.insert(json["paths"][&id]["path"].to_string(), path.clone());

            // The trait fixes the methods of its implementations.
            let is_implied = parent["impl"]["trait"].is_object() && inner["function"].is_object();
            let is_inherent = inner["impl"].is_object() && inner["impl"]["trait"].is_null();
            let declaration = declaration(public, inner);
            let is_unstable = UNSTABLE.iter().any(|name| declaration.contains(name));
            if is_implied || is_inherent || is_unstable || inner["impl"]["is_negative"] == true {
                continue;
            }
            let target = &json["paths"][inner["use"]["id"].to_string()];
            if text(&target["path"][0]).starts_with("kvorum") && target["kind"] != "module" {
                listing.lines.extend(self.reexported(&target["path"], &path));
                continue;
            }
            listing.lines.push(format!("{path}: {declaration}"));
            if let Some(members) = exhaustive_members(&json["index"], item) {
                listing.lines.push(format!("{path}{EXHAUSTIVE}{members}"));
            }
            if inner["trait"]["is_dyn_compatible"] == true {
                listing.lines.push(format!("{path}: dyn compatible"));
            }
        }
        listing
    }

    /// Returns the lines of another crate's item, under the path of its re-export.
    fn reexported(&mut self, definition: &Value, path: &str) -> Vec<String> {
        let other = self.list(text(&definition[0]));
        let Some(there) = other.public_paths.get(&definition.to_string()) else {
            fail(&format!("cannot list {path}: its definition is hidden; remove #[doc(hidden)]"))
        };
        let rests = other.lines.iter().filter_map(|line| line.strip_prefix(there));
        rests.filter(|rest| rest.starts_with(':')).map(|rest| format!("{path}{rest}")).collect()
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the public path of an item of a module.
fn first_path(item: &PublicItem) -> String {
    let tokens = item.tokens().skip_while(|token| !matches!(token, Token::Identifier(_)));
    let is_path = |token: &&Token| match token {
        Token::Identifier(_) | Token::Type(_) | Token::Function(_) => true,
        _ => token.text() == "::",
    };
    tokens.take_while(is_path).map(Token::text).collect()
}

/// Renders an item without module names and the names of kvorum's crates, so that items can move.
fn declaration(item: &PublicItem, inner: &Value) -> String {
    let mut line = String::new();
    let mut tokens = item.tokens().peekable();
    let mut is_in_path = false;
    while let Some(token) = tokens.next() {
        let is_prefix = matches!(token, Token::Identifier(_))
            && tokens.next_if(|next| next.text() == "::").is_some();
        if !is_prefix {
            line += token.text();
        } else if !is_in_path && !token.text().starts_with("kvorum") {
            line = line + token.text() + "::";
        }
        is_in_path = is_prefix || token.text() == "::";
    }
    if inner["struct"]["kind"] == "unit" {
        line += ";";
    } else if inner["variant"]["kind"]["struct"].is_object() {
        line += " { .. }";
    } else if inner["struct"].is_object() {
        // Private fields at the end of a tuple struct are no part of the API.
        while let Some(public) = line.strip_suffix(", _)") {
            line = format!("{public})");
        }
        line = line.replace("(_)", "");
    }
    line
}

/// Returns the variants, fields or required trait items that users must name in full, each after a
/// space. Returns `None` if the item is open to additions.
fn exhaustive_members(index: &Value, item: &Value) -> Option<String> {
    let (kind, inner) = item["inner"].as_object()?.iter().next()?;
    let (members, is_partial) = match (kind.as_str(), &inner["kind"]) {
        ("enum", _) => (&inner["variants"], &inner["has_stripped_variants"]),
        ("trait", _) => (&inner["items"], &Value::Null),
        ("struct", shape) if shape == "unit" => return Some(String::new()),
        ("struct", shape) if shape["tuple"].is_array() => (&shape["tuple"], &Value::Null),
        ("struct", shape) => (&shape["plain"]["fields"], &shape["plain"]["has_stripped_fields"]),
        // The declarations of other variants show all their fields.
        ("variant", shape) => (&shape["struct"]["fields"], &shape["struct"]["has_stripped_fields"]),
        _ => return None,
    };
    let members = members.as_array()?;
    let is_marked = item["attrs"].as_array()?.contains(&"non_exhaustive".into());
    if is_marked || is_partial == true || members.contains(&Value::Null) {
        return None;
    }
    let has_default = |inner: &Value| {
        inner["function"]["has_body"] == true
            || !inner["assoc_const"]["value"].is_null()
            || !inner["assoc_type"]["type"].is_null()
    };
    let members = members.iter().map(|id| &index[id.to_string()]);
    let required = members.filter(|member| !has_default(&member["inner"]));
    let names: BTreeSet<_> = required.map(|member| format!(" {}", text(&member["name"]))).collect();
    Some(names.into_iter().collect())
}
