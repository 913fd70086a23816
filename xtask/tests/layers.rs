//! Imports point one way: between the folders of a crate, and between crates.
//!
//! A layer is a folder or a file directly in `src`. It may name only itself and the layers before it, in its unit tests
//! too. `lib.rs` comes last: what it re-exports counts as part of the layer that it comes from. If there is a `main.rs`
//! too, its modules are layers like the others, and reach the library by the crate's name.
//!
//! A folder can have layers of its own. Then its `mod.rs` takes the place of `lib.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

#[test]
fn core_imports_point_one_way() {
    check("raft-core", &["types", "log", "flow", "state", "raft", "driver", "sim", "fuzzing"]);
}

#[test]
fn net_imports_point_one_way() {
    check("raft-net", &["text", "durable", "ports", "tls", "wire", "transport", "quic", "memory", "fuzzing"]);
}

#[test]
fn runtime_imports_point_one_way() {
    let layers = [
        "base",
        "snapshot",
        "workers",
        "peers",
        "startup",
        "founding",
        "lifecycle",
        "handle",
        "event_loop",
        "cluster",
        "repair",
        "port",
        "node_handle",
        "server",
        "node",
        "model",
        "fuzzing",
    ];
    check("raft-node/runtime", &layers);
}

#[test]
fn cluster_imports_point_one_way() {
    check("raft-node/cluster", &["monitoring"]);
}

#[test]
fn replica_imports_point_one_way() {
    let layers = [
        "advice",
        "error",
        "application",
        "state",
        "machine",
        "observer",
        "peers",
        "port",
        "handle",
        "settings",
        "start",
        "builder",
        "groups",
        "testing",
        "sqlite",
        "tests",
        "fuzzing",
    ];
    check("raft-node/replica", &layers);
}

#[test]
fn shards_imports_point_one_way() {
    let layers = [
        "map",
        "copies",
        "placement",
        "steps",
        "host",
        "overview",
        "condition",
        "count",
        "outdated",
        "route",
        "follow",
        "shard",
        "troubles",
        "report",
        "handle",
        "leadership",
        "placing",
        "operation",
        "admin",
        "builder",
        "testing",
        "tests",
    ];
    check("raft-node/shards", &layers);
}

#[test]
fn kv_imports_point_one_way() {
    let layers = [
        "commands",
        "auth",
        "base",
        "buffer",
        "db",
        "backend",
        "mvcc",
        "store",
        "golden",
        "simulated",
        "access",
        "service",
    ];
    check("raft-node/kv", &layers);
}

#[test]
fn etcd_imports_point_one_way() {
    check(
        "raft-node/etcd",
        &["files", "base", "metrics", "hub", "api", "rpc", "services", "routes", "port", "fuzzing"],
    );
}

#[test]
fn node_imports_point_one_way() {
    let layers = ["runtime", "client", "sessions", "kv", "config", "service", "fuzzing", "daemon", "cli"];
    check("raft-node", &layers);
}

/// The commands may name each other. None of them names what lists, reads or runs them all.
#[test]
fn commands_do_not_import_the_dispatch() {
    for (path, (layer, names)) in imports(&sources("raft-node"), Scope::Folder("cli")) {
        for (name, origin) in names {
            let is_above = match origin {
                Origin::Root => true,
                Origin::Module(module) => ["grammar", "arguments"].contains(&module.as_str()),
                Origin::OtherCrate => false,
            };
            let needs_all = ["grammar", "arguments", "manual"].contains(&layer.as_str());
            assert!(needs_all || !is_above, "{} imports `{name}`", path.display());
        }
    }
}

#[test]
fn mvcc_stores_only_through_the_backend() {
    let forbidden = ["buffer", "db", "rocksdb"];
    let found = mentions(&sources("raft-node/kv"), Scope::Crate("raft_node_kv"), "mvcc", &forbidden);
    assert_none(&format!("raft-node/kv/src/mvcc may name none of {forbidden:?}"), found);
}

#[test]
fn a_client_needs_neither_rocksdb_nor_sqlite() {
    assert!(depends_on("raft-storage", "rocksdb"));
    assert!(!depends_on("raft-node-api", "rocksdb"));
    assert!(!depends_on("raft-node-client", "rocksdb"));
    assert!(!depends_on("raft-node-remote", "rocksdb"));
    assert!(depends_on("raft-node-replica", "sqlite"));
    assert!(!depends_on("raft-node-remote", "sqlite"));
    assert!(!depends_on("raft-node-remote", "raft-node-runtime"));
}

#[test]
fn a_replica_needs_neither_the_store_nor_etcd() {
    assert!(depends_on("raft-node-etcd", "raft-node-kv"));
    assert!(!depends_on("raft-node-replica", "raft-node-kv"));
    assert!(!depends_on("raft-node-shards", "raft-node-kv"));
    for package in ["raft-node-cluster", "raft-node-replica", "raft-node-kv"] {
        assert!(!depends_on(package, "etcd"), "{package}");
    }
}

#[test]
fn xtask_needs_neither_rocksdb_nor_quic() {
    assert!(depends_on("raft-net", "quinn"));
    assert!(!depends_on("xtask", "rocksdb"));
    assert!(!depends_on("xtask", "quinn"));
}

/// The workspace that the current directory is in.
fn root() -> PathBuf {
    let here = env::current_dir().unwrap();
    here.ancestors().find(|dir| dir.join("raft-core").is_dir()).expect("run this within the workspace").to_owned()
}

/// Whether `package` or its tests need a crate with `part` in its name, with all features.
fn depends_on(package: &str, part: &str) -> bool {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or("cargo".into()));
    cargo.current_dir(root()).args(["tree", "--locked", "--all-features", "--prefix", "none", "--package", package]);
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().filter_map(|line| line.split(' ').next()).any(|name| name.contains(part))
}

/// The Rust files of a crate, by their paths below `src`.
type Sources = BTreeMap<PathBuf, String>;

fn sources(package: &str) -> Sources {
    let src = root().join(package).join("src");
    let (mut files, mut pending) = (BTreeMap::new(), vec![src.clone()]);
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.insert(path.strip_prefix(&src).unwrap().to_owned(), fs::read_to_string(&path).unwrap());
        }
    }
    files
}

/// Checks the crate in the directory `package`, from which it has its name.
fn check(package: &str, layers: &[&str]) {
    let found = violations(&sources(package), Scope::Crate(&package.replace(['-', '/'], "_")), layers);
    assert_none(&format!("{package}/src has the layers {layers:?}"), found);
}

fn assert_none(rule: &str, found: BTreeSet<String>) {
    assert!(found.is_empty(), "{rule}, but:\n{}", Vec::from_iter(found).join("\n"));
}

/// What is divided into layers.
#[derive(Clone, Copy)]
enum Scope<'a> {
    /// The crate with this name.
    Crate(&'a str),
    /// This folder directly in `src`. What it imports from outside is left to the check of its crate.
    Folder(&'a str),
}

/// What breaks the order of `layers`.
fn violations(files: &Sources, scope: Scope<'_>, layers: &[&str]) -> BTreeSet<String> {
    let rank = |name: &str| layers.iter().position(|layer| *layer == name);
    let imports = imports(files, scope);
    let mut found = BTreeSet::new();
    for (path, (layer, names)) in &imports {
        let file = path.display();
        let Some(own) = rank(layer) else {
            found.insert(format!("`{layer}` is not listed"));
            continue;
        };
        for (name, origin) in names {
            match origin {
                Origin::Module(module) if rank(module).is_none_or(|rank| rank > own) => {
                    found.insert(format!("{file} imports `{module}` (`{name}`)"));
                }
                Origin::Module(_) | Origin::OtherCrate => {}
                Origin::Root => {
                    found.insert(format!("{file} imports `{name}`, which is in no layer"));
                }
            }
        }
    }
    found
}

/// Where a `layer` of `scope` has one of the `forbidden` words in its code, or imports what the root of the scope
/// re-exports from a module of that name.
fn mentions(files: &Sources, scope: Scope<'_>, layer: &str, forbidden: &[&str]) -> BTreeSet<String> {
    let mut imports = imports(files, scope);
    imports.retain(|_, (own, _)| own == layer);
    assert!(!imports.is_empty(), "there is no layer {layer}");
    let mut found = BTreeSet::new();
    for (path, (_, names)) in imports {
        let code = parse(&files[path]);
        for word in forbidden {
            let is_origin = |origin: &Origin| matches!(origin, Origin::Module(module) if module == word);
            if has_word(&code, word) || names.iter().any(|(_, origin)| is_origin(origin)) {
                found.insert(format!("{} names `{word}`", path.display()));
            }
        }
    }
    found
}

fn has_word(code: &[TokenTree], word: &str) -> bool {
    code.iter().any(|token| match token {
        TokenTree::Group(group) => has_word(&tokens(group.stream()), word),
        _ => is(token, word),
    })
}

/// Where a name comes from that is imported from a `lib.rs`, a `main.rs` or a `mod.rs`.
enum Origin {
    Module(String),
    OtherCrate,
    /// That file defines it, or it cannot be told.
    Root,
}

/// A file's layer, and the names that it imports from the root of the scope.
type Imports = (String, Vec<(String, Origin)>);

/// The imports of each file that belongs to a layer of `scope`.
fn imports<'a>(files: &'a Sources, scope: Scope<'_>) -> BTreeMap<&'a Path, Imports> {
    let read = |path: &str| files.get(Path::new(path)).map(|text| Exports::of(text));
    let (folder, root, binary) = match scope {
        Scope::Crate(_) => (None, read("lib.rs").expect("the crate has a lib.rs"), read("main.rs")),
        Scope::Folder(name) => (Some(name), read(&format!("{name}/mod.rs")).expect("the folder has a mod.rs"), None),
    };
    let mut all = BTreeMap::new();
    for (path, text) in files {
        let module = path.with_extension("");
        let module: Vec<_> = module.iter().filter_map(|part| part.to_str()).filter(|part| *part != "mod").collect();
        let layer = match (folder, &module[..]) {
            (None, ["lib" | "main"]) => continue,
            (None, [layer, ..]) => *layer,
            (Some(folder), [first, layer, ..]) if *first == folder => *layer,
            _ => continue,
        };
        let binary = binary.as_ref().filter(|binary| binary.modules.contains(layer));
        let library = if let (Scope::Crate(name), Some(_)) = (scope, binary) { Some(name) } else { None };
        let mut names = Vec::new();
        for path in absolute_paths(&parse(text), &module, library) {
            let exports = binary.filter(|_| path[0] == "crate").unwrap_or(&root);
            let name = match (folder, &path[1..]) {
                (None, [name, ..]) => name,
                (Some(folder), [first, name, ..]) if first == folder => name,
                // With the folder itself imported, its layers could be named unnoticed.
                (Some(folder), [first]) if first == folder => "self",
                _ => continue,
            };
            names.push((name.to_owned(), exports.origin(name)));
        }
        all.insert(path.as_path(), (layer.to_owned(), names));
    }
    all
}

/// What a `lib.rs`, a `main.rs` or a `mod.rs` offers to the layers.
struct Exports {
    modules: BTreeSet<String>,
    /// The names that it imports, each with the module or crate that it comes from.
    imported: BTreeMap<String, String>,
}

impl Exports {
    fn of(text: &str) -> Self {
        let code = &parse(text);
        let behind =
            |word| (0..code.len()).filter(move |&at| is(&code[at], word)).flat_map(|at| paths(&code[at + 1..]));
        let imported = behind("use").filter_map(|mut path| {
            path.retain(|part| part != "crate" && part != "self");
            Some((path.last().filter(|name| *name != "*")?.clone(), path[0].clone()))
        });
        Exports { modules: behind("mod").flatten().collect(), imported: imported.collect() }
    }

    fn origin(&self, name: &str) -> Origin {
        if self.modules.contains(name) {
            return Origin::Module(name.to_owned());
        }
        match self.imported.get(name) {
            Some(from) if self.modules.contains(from) => Origin::Module(from.clone()),
            // It is re-exported by way of another import.
            Some(from) if self.imported.get(from).is_some_and(|first| first != from) => Origin::Root,
            Some(_) => Origin::OtherCrate,
            None => Origin::Root,
        }
    }
}

/// The paths in the `code` of a `module` that begin with `crate`, `super` or the name of the `library`. Those with `super`
/// are made to begin with `crate`.
fn absolute_paths(code: &[TokenTree], module: &[&str], library: Option<&str>) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for (at, token) in code.iter().enumerate() {
        let earlier = |steps: usize, text| at >= steps && is(&code[at - steps], text);
        if let TokenTree::Group(group) = token {
            let inner = tokens(group.stream());
            if earlier(2, "mod") && group.delimiter() == Delimiter::Brace {
                found.extend(absolute_paths(&inner, &[module, &[&code[at - 1].to_string()]].concat(), library));
            } else if !(earlier(1, "pub") && is_visibility(&inner)) {
                found.extend(absolute_paths(&inner, module, library));
            }
        } else if is(token, "crate") || library.is_some_and(|name| is(token, name)) {
            found.extend(paths(&code[at..]));
        } else if is(token, "super") && !(earlier(1, ":") && earlier(3, "super")) {
            for path in paths(&code[at..]) {
                let up = path.iter().take_while(|part| *part == "super").count();
                let parent = ["crate"].iter().chain(&module[..module.len().saturating_sub(up)]);
                found.push(parent.map(ToString::to_string).chain(path.into_iter().skip(up)).collect());
            }
        }
    }
    found
}

/// Whether this is what stands in the parentheses of `pub(super)` or `pub(in a::b)`.
fn is_visibility(code: &[TokenTree]) -> bool {
    code.len() == 1 || code.first().is_some_and(|first| is(first, "in"))
}

/// The paths with which `code` begins: `a::{b, c as d}` gives `[a, b]` and `[a, c, as, d]`.
fn paths(code: &[TokenTree]) -> Vec<Vec<String>> {
    match code {
        [] => Vec::new(),
        [TokenTree::Group(list), ..] => tokens(list.stream()).split(|token| is(token, ",")).flat_map(paths).collect(),
        [first, a, b, rest @ ..] if is(a, ":") && is(b, ":") => {
            paths(rest).into_iter().map(|rest| [vec![first.to_string()], rest].concat()).collect()
        }
        [_, word, _, ..] if is(word, "as") => vec![code[..3].iter().map(ToString::to_string).collect()],
        [first, ..] => vec![vec![first.to_string()]],
    }
}

fn parse(text: &str) -> Vec<TokenTree> {
    tokens(text.parse().unwrap())
}

fn tokens(stream: TokenStream) -> Vec<TokenTree> {
    stream.into_iter().collect()
}

fn is(token: &TokenTree, text: &str) -> bool {
    !matches!(token, TokenTree::Group(_)) && token.to_string() == text
}

/// The violations in a crate with the layers `low`, `mid` and `top`, and `code` in `file`.
fn example(file: &str, code: &str) -> Vec<String> {
    let lib = "mod low; mod mid; mod top; pub use crate::top::{Top, inner::{self, Other as Alias}}; pub use top::*; \
               pub use {low::Low, std::fmt}; pub struct Root; mod old { pub use crate::top::Old; } pub use old::Old;";
    Vec::from_iter(violations(&files(&[("lib.rs", lib), (file, code)]), Scope::Crate("demo"), &["low", "mid", "top"]))
}

fn files(files: &[(&str, &str)]) -> Sources {
    files.iter().map(|(path, text)| (path.into(), (*text).to_owned())).collect()
}

#[test]
fn an_import_of_a_later_layer_is_found_in_every_form() {
    for (file, code) in [
        ("mid.rs", "use crate::top::Top;"),
        ("mid.rs", "use crate::{low::Low, top::{A, B}};"),
        ("mid.rs", "use {std::fmt, crate::top as other};"),
        ("mid.rs", "use super::top::*;"),
        ("mid.rs", "mod tests { use super::super::top::Top; }"),
        ("mid/mod.rs", "use super::top;"),
        ("mid/a.rs", "use super::super::top::Top;"),
        ("mid/a.rs", "use self::super::{b, super::top};"),
        ("mid/a.rs", "fn f() -> Vec<crate::top::Top> {}"),
        ("mid/a.rs", "fn f() { assert!(crate::top::g()); }"),
        ("mid/a.rs", "macro_rules! m { () => { $crate::top::g() } }"),
        ("mid/a.rs", "use crate::Top;"),
        ("mid/a.rs", "use crate::{Low, Alias};"),
        ("mid/a.rs", "use crate::inner::Other;"),
    ] {
        let found = example(file, code);
        assert!(matches!(&found[..], [only] if only.starts_with(&format!("{file} imports `top`"))), "{code} {found:?}");
    }
}

#[test]
fn what_belongs_to_no_layer_is_found() {
    for code in ["use crate::Root;", "use crate::*;", "use super::*;", "use crate as c;", "use crate::{self as c};"] {
        assert!(matches!(&example("mid.rs", code)[..], [only] if only.ends_with("in no layer")), "{code}");
    }
    assert_eq!(example("mid.rs", "use crate::Old;"), ["mid.rs imports `old` (`Old`)"]);
    assert_eq!(example("new/a.rs", ""), ["`new` is not listed"]);
}

#[test]
fn earlier_layers_comments_and_strings_are_allowed() {
    for code in [
        "use crate::{Low, fmt, low::top, mid::b};",
        "use super::top; mod tests { use super::*; use super::super::top; }",
        "pub(crate) struct A(pub(super) u8, pub(in crate::mid) u8);",
        "/// [`crate::top`]\n// crate::top\n/* crate::top */ const A: &str = \"crate::top\";",
    ] {
        assert_eq!(example("mid/a.rs", code), [""; 0], "{code}");
    }
}

#[test]
fn what_comes_from_a_crate_that_is_re_exported_is_allowed() {
    let files =
        files(&[("lib.rs", "mod low; pub use other::Id; pub use other;"), ("low.rs", "use crate::{Id, other};")]);
    assert_none("other crates are no layers", violations(&files, Scope::Crate("demo"), &["low"]));
}

#[test]
fn the_modules_of_a_binary_are_layers_and_reach_the_library_by_its_name() {
    let found = |file, code| {
        let lib = "mod low; mod top; pub use top::Top;";
        let main = "mod cli; mod daemon; use cli::Args; fn main() { cli::main() }";
        let files = files(&[("lib.rs", lib), ("main.rs", main), (file, code)]);
        Vec::from_iter(violations(&files, Scope::Crate("demo"), &["low", "daemon", "top", "cli"]))
    };
    assert_eq!(found("cli/mod.rs", "use crate::daemon::run; use demo::{Top, low};"), [""; 0]);
    assert_eq!(found("daemon/a.rs", "use super::super::cli;"), ["daemon/a.rs imports `cli` (`cli`)"]);
    assert_eq!(found("daemon/a.rs", "use crate::Args;"), ["daemon/a.rs imports `cli` (`Args`)"]);
    assert_eq!(found("daemon/a.rs", "use demo::{Top, low};"), ["daemon/a.rs imports `top` (`Top`)"]);
    assert_eq!(found("daemon/a.rs", "use crate::main;"), ["daemon/a.rs imports `main`, which is in no layer"]);
    assert_eq!(found("low.rs", "use crate::Top;"), ["low.rs imports `top` (`Top`)"]);
}

/// A crate whose folder `part` has the layers `low`, `mid` and `top`, and `code` in `file`.
fn with_folder(file: &str, code: &str) -> Sources {
    let root = "mod low; mod mid; mod top; pub use low::Low; pub use top::Top; pub use other::Id;";
    files(&[("lib.rs", "mod part; mod top;"), ("top.rs", "use crate::part::top;"), ("part/mod.rs", root), (file, code)])
}

#[test]
fn the_layers_of_a_folder_are_checked() {
    let found = |file, code| {
        Vec::from_iter(violations(&with_folder(file, code), Scope::Folder("part"), &["low", "mid", "top"]))
    };
    for (file, code) in [
        ("part/mid.rs", "use crate::part::top::A;"),
        ("part/mid.rs", "use crate::{other, part::{Low, Top}};"),
        ("part/mid.rs", "use super::Top;"),
        ("part/mid.rs", "mod tests { use super::super::top; }"),
        ("part/mid/a.rs", "use super::super::super::part::top;"),
        ("part/mid/a.rs", "struct A(pub (crate::part::Top, u8));"),
    ] {
        let found = found(file, code);
        assert!(matches!(&found[..], [only] if only.starts_with(&format!("{file} imports `top`"))), "{code} {found:?}");
    }
    for code in ["use crate::part;", "use crate::part::{self, Low};", "use crate::part as p;", "use super::*;"] {
        assert!(matches!(&found("part/mid.rs", code)[..], [only] if only.ends_with("in no layer")), "{code}");
    }
    for code in [
        "use crate::part::{Id, Low, low::top, mid::a};",
        "use {crate::top, super::super::top};",
        "pub(super) struct A(pub(in crate::part) u8);",
    ] {
        assert_eq!(found("part/mid.rs", code), [""; 0], "{code}");
    }
    assert_eq!(found("part/new.rs", ""), ["`new` is not listed"]);
}

#[test]
fn a_forbidden_name_is_found_also_behind_a_re_export() {
    let found = |code| {
        Vec::from_iter(mentions(&with_folder("part/top/a.rs", code), Scope::Folder("part"), "top", &["low", "rocksdb"]))
    };
    assert_eq!(found("use crate::part::low::A;"), ["part/top/a.rs names `low`"]);
    assert_eq!(found("use crate::part::Low;"), ["part/top/a.rs names `low`"]);
    assert_eq!(found("fn f(_: &rocksdb::DB) {}"), ["part/top/a.rs names `rocksdb`"]);
    assert_eq!(found("/// Not rocksdb.\nuse crate::part::{Id, mid};"), [""; 0]);
}
