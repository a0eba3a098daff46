//! Reads signatures with `public-api`, and normalizes them so that a line changes only if downstream code could notice.

use std::{
    collections::{BTreeSet, HashMap},
    fs, iter,
};

use rustdoc_types::{Attribute, Crate, Id, Item, ItemEnum, ItemKind, Struct, StructKind, Variant, VariantKind};

use crate::Result;

/// Traits that stable Rust cannot name.
const UNSTABLE_TRAITS: [&str; 4] = ["Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"];
const LOCAL_CRATE: u32 = 0;
const TYPE_DECLARATIONS: [&str; 4] = ["pub struct ", "pub enum ", "pub trait ", "pub type "];

#[derive(Default)]
pub struct Api {
    lines: Vec<String>,
    /// Maps every path of a type to one canonical path, so that renaming the type behind an alias changes no signature.
    canonical_paths: HashMap<String, String>,
}

impl Api {
    pub fn read(json_files: &[String]) -> Result<Self> {
        let mut api = Self::default();
        for file in json_files {
            api.add_crate(file).map_err(|error| format!("{file}: {error}"))?;
        }
        Ok(api)
    }

    fn add_crate(&mut self, file: &str) -> Result<()> {
        let krate: Crate = serde_json::from_slice(&fs::read(file)?)?;
        let listing = public_api::Builder::from_rustdoc_json(file).omit_blanket_impls(true).sorted(false).build()?;
        let mut public_paths: HashMap<Id, Vec<String>> = HashMap::new();
        for listed in listing.items() {
            let item = &krate.index[&listed.id()];
            if !is_compatibility_promise(item, listed.parent_id().map(|id| &krate.index[&id])) {
                continue;
            }
            let mut line = listed.to_string();
            if let ItemEnum::Struct(Struct { kind: StructKind::Tuple(fields), .. }) = &item.inner
                && fields.iter().all(Option::is_none)
            {
                // All of its fields are private, and so not part of the API.
                let placeholders = format!("({})", vec!["_"; fields.len()].join(", "));
                line = line.replace(&placeholders, "");
            }

            let path = item_path(&line);
            public_paths.entry(item.id).or_default().push(path.to_owned());
            if let Some(members) = exhaustive_members(&krate, item, path) {
                self.lines.push(format!("exhaustive {path} {{ {} }}", members.join(", ")));
            }
            self.lines.push(line);
        }

        for (id, definition) in &krate.paths {
            let is_type =
                matches!(definition.kind, ItemKind::Struct | ItemKind::Enum | ItemKind::Trait | ItemKind::TypeAlias);
            if is_type && definition.crate_id == LOCAL_CRATE {
                self.choose_canonical_path(&definition.path, public_paths.remove(id).unwrap_or_default());
            }
        }
        Ok(())
    }

    /// Chooses a type's shortest public path, preferably one that only omits segments of the defining path.
    fn choose_canonical_path(&mut self, definition: &[String], public_paths: Vec<String>) {
        let [crate_name, .., name] = definition else { return };
        // A signature may mention a type without a public path. Such a type may move freely.
        let unnameable = format!("{crate_name}::_::{name}");
        let is_alias =
            |path: &str| path.split("::").any(|segment| !definition.iter().any(|defined| defined == segment));
        let preferred = public_paths.iter().min_by_key(|path| (is_alias(path), path.len(), *path));
        let canonical = preferred.cloned().unwrap_or(unnameable);
        for path in public_paths.into_iter().chain([definition.join("::")]) {
            self.canonical_paths.insert(path, canonical.clone());
        }
    }

    pub fn signatures(&self) -> BTreeSet<String> {
        self.lines.iter().map(|line| self.with_canonical_paths(line)).collect()
    }

    /// Replaces each type's path with its canonical one. In a path such as `moim::Server::run`, the type is a prefix.
    pub fn with_canonical_paths(&self, line: &str) -> String {
        let mut result = String::new();
        for path_and_delimiter in line.split_inclusive(is_path_delimiter) {
            let path = path_and_delimiter.trim_end_matches(is_path_delimiter).trim_end_matches(':');
            let is_declared_here = TYPE_DECLARATIONS.iter().any(|keywords| result.ends_with(keywords));
            // A declared name stays, so that removing an alias shows. A type that encloses the name is still replaced.
            let replaceable = if is_declared_here { parent_path(path) } else { Some(path) };
            match replaceable.and_then(|path| self.longest_type_prefix(path)) {
                Some(type_path) => {
                    result.push_str(&self.canonical_paths[type_path]);
                    result.push_str(&path_and_delimiter[type_path.len()..]);
                }
                None => result.push_str(path_and_delimiter),
            }
        }
        result
    }

    fn longest_type_prefix<'a>(&self, path: &'a str) -> Option<&'a str> {
        let mut prefixes = iter::successors(Some(path), |prefix| parent_path(prefix));
        prefixes.find(|prefix| self.canonical_paths.contains_key(*prefix))
    }
}

fn item_path(line: &str) -> &str {
    line.split(is_path_delimiter).find(|word| word.starts_with("moim")).unwrap_or_default().trim_end_matches(':')
}

fn parent_path(path: &str) -> Option<&str> {
    path.rsplit_once("::").map(|(parent, _)| parent)
}

fn is_path_delimiter(c: char) -> bool {
    !c.is_alphanumeric() && c != '_' && c != ':'
}

/// Returns false for items that downstream code cannot rely on, or that follow from other items.
fn is_compatibility_promise(item: &Item, parent: Option<&Item>) -> bool {
    let parent = parent.map(|parent| &parent.inner);
    match (&item.inner, parent) {
        (ItemEnum::Impl(block), _) => match &block.trait_ {
            Some(name) => !block.is_negative && !UNSTABLE_TRAITS.contains(&name.path.as_str()),
            // An inherent `impl` adds nothing to its methods' lines, unless it has generic parameters.
            None => !block.generics.params.is_empty(),
        },
        // The methods of a trait's `impl` follow from that `impl`.
        (ItemEnum::Function(_), Some(ItemEnum::Impl(block))) => block.trait_.is_none(),
        _ => true,
    }
}

/// Returns the members that a literal, `match` or `impl` must name. They share one line, because adding one is a
/// breaking change.
fn exhaustive_members<'a>(krate: &'a Crate, item: &Item, path: &str) -> Option<Vec<&'a str>> {
    let members = match &item.inner {
        _ if item.attrs.contains(&Attribute::NonExhaustive) => return None,
        ItemEnum::Struct(Struct { kind: StructKind::Plain { fields, has_stripped_fields: false }, .. })
        | ItemEnum::Variant(Variant { kind: VariantKind::Struct { fields, .. }, .. }) => fields.as_slice(),
        ItemEnum::Struct(Struct { kind: StructKind::Unit, .. })
        | ItemEnum::Variant(Variant { kind: VariantKind::Plain, .. }) => &[],
        // The store's enums are exempt, because each format level may add variants.
        ItemEnum::Enum(inner) if !path.starts_with("moim_raft::") => &inner.variants,
        ItemEnum::Trait(inner) => &inner.items,
        _ => return None,
    };
    let has_default = |member: &Item| matches!(&member.inner, ItemEnum::Function(function) if function.has_body);
    let required = members.iter().map(|id| &krate.index[id]).filter(|member| !has_default(member));
    let mut names: Vec<_> = required.filter_map(|member| member.name.as_deref()).collect();
    names.sort_unstable();
    Some(names)
}
