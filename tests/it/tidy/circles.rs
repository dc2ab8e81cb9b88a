//! No files of the product import each other in a circle.
//!
//! A file imports another if it names that module or an item of it, in a `use` or in its code. Two
//! things do not count: code under `#[cfg(test)]`, and what the modules that contain a file define
//! themselves. The children of a module are its parts, and may share its types. What it only
//! re-exports counts as an import of the file that it comes from.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use expect_test::{Expect, expect};
use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, ItemMod, ItemUse, Macro, UseTree};

use super::{assert_none, root, sources};

/// The segments of a path in a crate. The root module has none.
type Segments = Vec<String>;
/// For each file, the files that it imports, each with one of the paths that it uses.
type Imports = BTreeMap<PathBuf, BTreeMap<PathBuf, Segments>>;

/// Collects the paths that one file names, and the modules that it declares.
#[derive(Default)]
struct Names {
    /// The module that is being visited.
    module: Segments,
    paths: Vec<Segments>,
    children: Vec<Segments>,
    /// The path that each `use` creates, and the one that it stands for.
    aliases: BTreeMap<Segments, Segments>,
}

impl Names {
    /// A path into another crate becomes one below this module, which leads to no other file.
    fn add(&mut self, path: Segments) -> Segments {
        let mut whole = self.module.clone();
        for segment in path {
            match &*segment {
                "crate" => whole.clear(),
                "super" => drop(whole.pop()),
                "self" => {}
                _ => whole.push(segment),
            }
        }
        self.paths.push(whole.clone());
        whole
    }

    fn add_alias(&mut self, name: &syn::Ident, path: Segments) {
        let whole = self.add(path);
        self.aliases.insert([&self.module[..], &[name.to_string()]].concat(), whole);
    }

    fn add_use(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        match tree {
            UseTree::Path(path) => self.add_use(&with(&path.ident), &path.tree),
            UseTree::Name(name) => self.add_alias(&name.ident, with(&name.ident)),
            UseTree::Rename(rename) => self.add_alias(&rename.rename, with(&rename.ident)),
            UseTree::Glob(_) => drop(self.add(prefix.to_vec())),
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.add_use(prefix, tree)),
        }
    }

    /// The arguments of a macro have no fixed syntax, so this tries to read a path at each word.
    fn add_tokens(&mut self, tokens: TokenStream) {
        let tokens = Vec::from_iter(tokens);
        let mut rest = &tokens[..];
        while let [first, tail @ ..] = rest {
            rest = tail;
            match first {
                TokenTree::Group(group) => self.add_tokens(group.stream()),
                TokenTree::Ident(name) => {
                    let mut path = vec![name.to_string()];
                    while let [TokenTree::Punct(one), TokenTree::Punct(other), next, tail @ ..] =
                        rest
                        && let (':', ':', TokenTree::Ident(name)) =
                            (one.as_char(), other.as_char(), next)
                    {
                        path.push(name.to_string());
                        rest = tail;
                    }
                    self.add_in_code(path);
                }
                TokenTree::Punct(_) | TokenTree::Literal(_) => {}
            }
        }
    }

    /// A single word is never a module here, even if a module has the same name.
    fn add_in_code(&mut self, path: Segments) {
        if path.len() > 1 {
            self.add(path);
        }
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|cfg| cfg.parse_args::<syn::Ident>().is_ok_and(|name| name == "test"))
}

impl Visit<'_> for Names {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        if is_for_tests(&item.attrs) {
            return;
        }
        self.module.push(item.ident.to_string());
        match item.content {
            Some(_) => visit::visit_item_mod(self, item),
            None => self.children.push(self.module.clone()),
        }
        self.module.pop();
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        if !is_for_tests(&item.attrs) {
            self.add_use(&[], &item.tree);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_in_code(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.visit_path(&call.path);
        self.add_tokens(call.tokens.clone());
    }
}

/// The imports among the files of the crate that begins at `top`.
fn imports(top: &Path, texts: &BTreeMap<PathBuf, String>) -> Imports {
    let file = |module: &[String]| match module {
        [] => top.to_owned(),
        _ => top.with_file_name(module.join("/") + ".rs"),
    };
    let mut modules = BTreeMap::new();
    let mut unread = vec![Segments::new()];
    while let Some(module) = unread.pop() {
        let path = file(&module);
        let text = texts.get(&path).unwrap_or_else(|| panic!("{} is missing", path.display()));
        let syntax = syn::parse_file(text);
        let mut names = Names { module: module.clone(), ..Names::default() };
        names.visit_file(&syntax.unwrap_or_else(|error| panic!("{}: {error}", path.display())));
        unread.append(&mut names.children);
        modules.insert(module, names);
    }
    let mut imports = Imports::new();
    for (module, names) in &modules {
        let imported = imports.entry(file(module)).or_default();
        for path in &names.paths {
            if let Some(source) = source(path, module, &modules) {
                imported.entry(file(source)).or_insert_with(|| path.clone());
            }
        }
    }
    imports
}

/// The module that `user` imports by naming `path`. `None` if that is `user` or contains it.
fn source<'a>(
    path: &'a [String],
    user: &[String],
    modules: &'a BTreeMap<Segments, Names>,
) -> Option<&'a [String]> {
    let mut prefixes = (0..=path.len()).rev().map(|length| &path[..length]);
    let owner = prefixes.find(|prefix| modules.contains_key(*prefix)).expect("the root");
    if !user.starts_with(owner) {
        return Some(owner);
    }
    let item = path.get(..=owner.len())?;
    // A `use` of a macro, or of an item with the name of its crate, would lead back to itself.
    let original = modules[owner].aliases.get(item).filter(|path| !path.starts_with(item))?;
    source(original, user, modules)
}

/// The files on the shortest way from `start` back to it, with `start` at both ends.
fn circle<'a>(start: &'a PathBuf, imports: &'a Imports) -> Option<Vec<&'a PathBuf>> {
    let mut seen = BTreeSet::new();
    let mut ways = VecDeque::from([vec![start]]);
    while let Some(way) = ways.pop_front() {
        for next in imports[*way.last()?].keys().filter(|next| seen.insert(*next)) {
            let longer = [&way[..], &[next]].concat();
            if next == start {
                return Some(longer);
            }
            ways.push_back(longer);
        }
    }
    None
}

/// Describes circles until each file that is in one has been named.
fn circles(imports: &Imports) -> Vec<String> {
    let mut all: Vec<_> = imports.keys().filter_map(|file| circle(file, imports)).collect();
    all.sort_by_key(Vec::len);
    let mut named = BTreeSet::new();
    all.retain(|circle| circle.iter().filter(|file| named.insert(**file)).count() > 0);
    let step = |pair: &[&PathBuf]| {
        format!(" -> {} (for {})", pair[1].display(), imports[pair[0]][pair[1]].join("::"))
    };
    let describe = |circle: &Vec<&PathBuf>| {
        circle[0].display().to_string() + &circle.windows(2).map(step).collect::<String>()
    };
    all.iter().map(describe).collect()
}

#[test]
fn no_files_import_each_other() {
    let root = root();
    let relative = |path: PathBuf| path.strip_prefix(&root).expect("our file").to_owned();
    let texts: BTreeMap<_, _> =
        sources().into_iter().map(|(path, text)| (relative(path), text)).collect();
    let is_top = |path: &&PathBuf| {
        (path.ends_with("lib.rs") || path.ends_with("main.rs")) && !path.starts_with("tests")
    };
    let imports: Imports =
        texts.keys().filter(is_top).flat_map(|top| imports(top, &texts)).collect();
    assert!(imports.contains_key(Path::new("volume/src/writer/flush.rs")), "no crate was read");
    assert_none(
        &circles(&imports),
        "files that import each other; move what both need into the lower one, or below both:",
    );
}

/// Finds the circles of a crate whose `lib.rs` declares the modules `a`, `b` and `c`.
#[track_caller]
fn check(files: &[(&str, &str)], expected: Expect) {
    let empty = [("lib.rs", "mod a; mod b; mod c;"), ("a.rs", ""), ("b.rs", ""), ("c.rs", "")];
    let texts = empty.iter().chain(files).map(|&(path, text)| (path.into(), text.to_owned()));
    expected.assert_eq(&circles(&imports(Path::new("lib.rs"), &texts.collect())).join("\n"));
}

#[test]
fn a_circle_is_found_however_it_is_written() {
    check(
        &[("a.rs", "use crate::{b::B, c};"), ("b.rs", "use super::a::A as Other;")],
        expect!["a.rs -> b.rs (for b::B) -> a.rs (for a::A)"],
    );
    check(
        &[
            ("a.rs", "fn f() -> Vec<crate::b::B> {}"),
            ("b.rs", r#"fn f() { println!("{}", (crate::c::C)); }"#),
            ("c.rs", "mod inner { use super::super::a::*; }"),
        ],
        expect!["a.rs -> b.rs (for b::B) -> c.rs (for c::C) -> a.rs (for a)"],
    );
    check(
        &[
            ("a.rs", "mod part; fn f() { part::f() }"),
            ("a/part.rs", "use crate::b;"),
            ("b.rs", "use crate::a::A;"),
        ],
        expect!["a/part.rs -> b.rs (for b) -> a.rs (for a::A) -> a/part.rs (for a::part::f)"],
    );
}

#[test]
fn a_circle_is_found_through_the_exports_of_a_parent() {
    check(
        &[
            ("lib.rs", "mod a; mod b; pub use a::A; pub use b::B as Other; use name::name;"),
            ("a.rs", "use crate::{Other, name};"),
            ("b.rs", "fn f() { crate::A::new() }"),
        ],
        expect!["a.rs -> b.rs (for Other) -> a.rs (for A::new)"],
    );
}

#[test]
fn children_may_use_their_parent_and_tests_anything() {
    check(&[("a.rs", "mod part; use part::Part;"), ("a/part.rs", "use super::A;")], expect![""]);
    check(
        &[("a.rs", "use crate::b::B;"), ("b.rs", "#[cfg(test)] mod tests { use crate::a::A; }")],
        expect![""],
    );
}
