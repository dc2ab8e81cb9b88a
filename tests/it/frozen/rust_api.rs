//! The public Rust API: every path of every library, with the variants, public fields and public methods of its type.
//!
//! `UPDATE_EXPECT=1` adds to the snapshot, but never removes anything. The test reads the sources, so it sees no signatures,
//! and of an item that a macro defines it sees only the re-export.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use expect_test::expect_file;
use syn::{Attribute, Fields, ImplItem, Item, TraitItem, Type, UseTree, Visibility};

use crate::root;

/// The folders of the libraries.
const CRATES: &str = "api backup base blockstore cli client csi daemon device dial distributor frontend health host \
                      metadata metadata/core nbd raft upkeep volume";
const SNAPSHOT: &str = "tests/it/frozen/rust_api.txt";

/// A path. Those of definitions begin with the name of a crate.
type Segments = Vec<String>;
/// The members of each public path.
type Api = BTreeMap<String, BTreeSet<String>>;

#[derive(Default)]
struct Module {
    /// Each name, whether it is public, and what it imports. A name can be both a module and a function.
    names: Vec<(String, bool, Option<Segments>)>,
    /// The modules whose public names it exports with `*`.
    globs: Vec<Segments>,
    /// The members that it gives to each type, by the path that it uses for the type.
    members: Vec<(Segments, Vec<String>)>,
}

#[derive(Default)]
struct Sources(BTreeMap<Segments, Module>);

impl Sources {
    /// Adds a module with these items. The files of its children are in `folder`.
    fn add(&mut self, path: &[String], items: Vec<Item>, folder: &Path) {
        let mut module = Module::default();
        for item in items {
            let (name, visibility, members) = match item {
                Item::Mod(item) if is_for_tests(&item.attrs) => continue,
                Item::Mod(item) => {
                    let name = item.ident.to_string();
                    let file = folder.join(format!("{name}.rs"));
                    let items = item.content.map_or_else(|| parse(&file), |(_, items)| items);
                    self.add(&child(path, &name), items, &folder.join(&name));
                    // Such modules are public only for another crate of the project.
                    let is_internal = has_attribute(&item.attrs, "doc", "hidden");
                    module.names.push((name, is_public(&item.vis) && !is_internal, None));
                    continue;
                }
                Item::Use(item) => {
                    module.import(Vec::new(), item.tree, is_public(&item.vis));
                    continue;
                }
                Item::Impl(item) if item.trait_.is_none() && !is_for_tests(&item.attrs) => {
                    let Type::Path(owner) = *item.self_ty else { continue };
                    let owner = owner.path.segments.iter().map(|it| it.ident.to_string()).collect();
                    module
                        .members
                        .push((owner, item.items.iter().filter_map(public_name).collect()));
                    continue;
                }
                Item::Struct(item) => (item.ident, item.vis, public_fields(&item.fields)),
                Item::Enum(item) => (
                    item.ident,
                    item.vis,
                    item.variants.iter().map(|it| it.ident.to_string()).collect(),
                ),
                Item::Trait(item) => {
                    (item.ident, item.vis, item.items.iter().filter_map(trait_name).collect())
                }
                Item::Fn(item) => (item.sig.ident, item.vis, Vec::new()),
                Item::Const(item) => (item.ident, item.vis, Vec::new()),
                Item::Static(item) => (item.ident, item.vis, Vec::new()),
                Item::Type(item) => (item.ident, item.vis, Vec::new()),
                _ => continue,
            };
            module.names.push((name.to_string(), is_public(&visibility), None));
            module.members.push((vec![name.to_string()], members));
        }
        self.0.insert(path.to_vec(), module);
    }

    /// The definition that `path` names in the module `from`. `None` if it is in another project.
    fn resolve(&self, from: &[String], path: &[String]) -> Option<Segments> {
        let (first, rest) = path.split_first()?;
        let start = match first.as_str() {
            "crate" => from[..1].to_vec(),
            "self" => from.to_vec(),
            "super" => from[..from.len() - 1].to_vec(),
            _ if self.0.contains_key(&vec![first.clone()]) => vec![first.clone()],
            _ => self.find(from, first, !rest.is_empty())?,
        };
        let step = |module: Segments, (at, name): (usize, &String)| match name.as_str() {
            "super" => Some(module[..module.len() - 1].to_vec()),
            _ => self.find(&module, name, at + 1 < rest.len()),
        };
        rest.iter().enumerate().try_fold(start, step)
    }

    fn find(&self, path: &[String], name: &str, is_module: bool) -> Option<Segments> {
        let own = child(path, name);
        if is_module && self.0.contains_key(&own) {
            return Some(own);
        }
        let module = self.0.get(path)?;
        let mut named = module.names.iter().filter(|(other, ..)| other == name);
        match named.clone().find_map(|(.., import)| import.as_ref()) {
            // As in `use rustls;`, which names another crate.
            Some(import) if import[0] == name && !self.0.contains_key(&own) => None,
            Some(import) => self.resolve(path, import),
            None if named.next().is_some() => Some(own),
            None => module
                .globs
                .iter()
                .filter(|glob| glob[0] != name)
                .find_map(|glob| self.find(&self.resolve(path, glob)?, name, is_module)),
        }
    }

    fn api(&self) -> Api {
        let mut members = BTreeMap::<Segments, BTreeSet<String>>::new();
        for (path, module) in &self.0 {
            for (owner, names) in &module.members {
                let Some(owner) = self.resolve(path, owner) else { continue };
                members.entry(owner).or_default().extend(names.iter().cloned());
            }
        }
        let mut api = Api::new();
        let roots = self.0.keys().filter(|path| path.len() == 1);
        let mut next: Vec<_> = roots.map(|root| (root[0].clone(), root.clone())).collect();
        while let Some((public, path)) = next.pop() {
            let module = &self.0[&path];
            let globs = module.globs.iter().filter_map(|glob| self.resolve(&path, glob));
            next.extend(globs.map(|glob| (public.clone(), glob)));
            for (name, _, import) in module.names.iter().filter(|(_, is_public, _)| *is_public) {
                let public = format!("{public}::{name}");
                let definition =
                    import.as_ref().map_or(Some(child(&path, name)), |it| self.resolve(&path, it));
                let found = definition.as_ref().and_then(|definition| members.get(definition));
                api.entry(public.clone()).or_default().extend(found.into_iter().flatten().cloned());
                next.extend(
                    definition
                        .filter(|it| found.is_none() && self.0.contains_key(it))
                        .map(|it| (public, it)),
                );
            }
        }
        api
    }
}

impl Module {
    fn import(&mut self, prefix: Segments, tree: UseTree, is_public: bool) {
        let mut add = |name: String, original: String| {
            let path = if original == "self" { prefix.clone() } else { child(&prefix, &original) };
            let name = if name == "self" { prefix[prefix.len() - 1].clone() } else { name };
            self.names.push((name, is_public, Some(path)));
        };
        match tree {
            UseTree::Name(it) => add(it.ident.to_string(), it.ident.to_string()),
            UseTree::Rename(it) => add(it.rename.to_string(), it.ident.to_string()),
            UseTree::Path(it) => {
                self.import(child(&prefix, &it.ident.to_string()), *it.tree, is_public)
            }
            UseTree::Group(it) => {
                it.items.into_iter().for_each(|tree| self.import(prefix.clone(), tree, is_public))
            }
            UseTree::Glob(_) => self.globs.extend(is_public.then_some(prefix)),
        }
    }
}

fn child(path: &[String], name: &str) -> Segments {
    path.iter().cloned().chain([name.to_owned()]).collect()
}

fn parse(file: &Path) -> Vec<Item> {
    let text =
        fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    syn::parse_file(&text).expect("Rust").items
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Whether there is an attribute like `#[name(argument)]`.
fn has_attribute(attributes: &[Attribute], name: &str, argument: &str) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident(name) && list.tokens.to_string() == argument)
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    has_attribute(attributes, "cfg", "test")
}

fn public_fields(fields: &Fields) -> Vec<String> {
    let public = fields.iter().enumerate().filter(|(_, field)| is_public(&field.vis));
    public
        .map(|(at, field)| field.ident.as_ref().map_or(at.to_string(), ToString::to_string))
        .collect()
}

fn public_name(item: &ImplItem) -> Option<String> {
    let (name, visibility, attributes) = match item {
        ImplItem::Fn(item) => (&item.sig.ident, &item.vis, &item.attrs),
        ImplItem::Const(item) => (&item.ident, &item.vis, &item.attrs),
        _ => return None,
    };
    (is_public(visibility) && !is_for_tests(attributes)).then(|| name.to_string())
}

fn trait_name(item: &TraitItem) -> Option<String> {
    match item {
        TraitItem::Fn(item) => Some(item.sig.ident.to_string()),
        TraitItem::Const(item) => Some(item.ident.to_string()),
        TraitItem::Type(item) => Some(item.ident.to_string()),
        _ => None,
    }
}

fn api_of(project: &Path) -> Api {
    let mut sources = Sources::default();
    for folder in CRATES.split_whitespace() {
        let source = project.join(folder).join("src");
        let name = format!("torus_{}", folder.replace('/', "_"));
        sources.add(&[name], parse(&source.join("lib.rs")), &source);
    }
    let mut api = sources.api();
    // `torus_metadata` exports the same, and is the crate for others to use.
    api.retain(|path, _| !path.starts_with("torus_metadata_core"));
    api
}

#[test]
fn no_public_path_or_member_is_removed() {
    let api = api_of(&root());
    let snapshot = root().join(SNAPSHOT);
    let mut removed = Vec::new();
    for line in fs::read_to_string(&snapshot).expect("the snapshot").lines() {
        let mut words = line.split(' ');
        let path = words.next().expect("a path");
        match api.get(path) {
            Some(members) => removed.extend(
                words.filter(|it| !members.contains(*it)).map(|it| format!("{path}::{it}")),
            ),
            None => removed.push(path.to_owned()),
        }
    }
    assert!(removed.is_empty(), "keep these, if need be as `#[doc(hidden)]` aliases: {removed:#?}");
    let line = |(path, members): (String, BTreeSet<String>)| {
        members.iter().fold(path, |line, it| line + " " + it) + "\n"
    };
    expect_file![snapshot].assert_eq(&api.into_iter().map(line).collect::<String>());
}
