//! Finds and parses the files that a schema imports, among its references and the built-in files.

use std::collections::BTreeMap;

use super::ast::{File, ImportKind};
use super::table::BUILT_IN_FILES;
use super::{parse, read_file};
use crate::memory::HeapSize;
use crate::{Import, Origin, SchemaError};

/// The syntax trees of all imports are in memory at once, and can be a hundred times as large as their texts.
const TREE_BYTES_MAX: usize = 96 << 20;

/// Parsed files by their path.
#[derive(Default)]
pub(super) struct Imported {
    files: BTreeMap<String, File>,
    tree_bytes: usize,
}

impl Imported {
    /// Loads `paths` and all that they import. A reference takes precedence over a built-in file. Paths that are neither
    /// are left out.
    pub(super) fn load(
        &mut self,
        mut paths: Vec<String>,
        references: &[Import<'_>],
    ) -> Result<(), SchemaError> {
        let texts: BTreeMap<&str, &str> = references.iter().map(|it| (it.name, it.text)).collect();

        while let Some(path) = paths.pop() {
            if self.contains(&path) {
                continue;
            }

            let file = if let Some(text) = texts.get(path.as_str()) {
                read_file(text.trim_start_matches('\u{feff}'), Origin::Stored)
            } else if let Some(text) = built_in_text(&path) {
                parse::parse(&text, Origin::Stored)
            } else {
                continue;
            };

            let file = file.map_err(|error| in_import(&path, error))?;
            paths.extend(file.imports.iter().map(|it| it.path.clone()));
            self.insert(path, file)?;
        }
        Ok(())
    }

    fn insert(&mut self, path: String, file: File) -> Result<(), SchemaError> {
        self.tree_bytes += file.heap_bytes();
        if self.tree_bytes > TREE_BYTES_MAX {
            return Err(SchemaError::TooLarge(format!(
                "the imports take more than {TREE_BYTES_MAX} bytes of memory; import fewer definitions"
            )));
        }

        self.files.insert(path, file);
        Ok(())
    }

    /// Loads all references and built-in files. Confluent resolves types in these even without an import statement.
    pub(super) fn load_all(&mut self, references: &[Import<'_>]) -> Result<(), SchemaError> {
        let paths = references.iter().map(|it| it.name).chain(BUILT_IN_FILES.iter().map(|it| it.0));
        self.load(paths.map(str::to_owned).collect(), references)
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.files.contains_key(path)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &File> {
        self.files.values()
    }

    /// Follows files that define no type and have one public import. `None` if `file` is not such a file.
    pub(super) fn reexported_by<'a>(&'a self, mut file: &'a File) -> Option<&'a File> {
        let is_empty = |it: &File| it.messages.is_empty() && it.enums.is_empty();

        // The bound ends a cycle.
        for _ in 0..self.files.len() {
            let mut public = file.imports.iter().filter(|it| it.kind == ImportKind::Public);
            let import = public.next()?;
            if !is_empty(file) || public.next().is_some() {
                return None;
            }

            file = self.files.get(&import.path)?;
            if !is_empty(file) {
                return Some(file);
            }
        }
        None
    }
}

fn built_in_text(path: &str) -> Option<String> {
    // Confluent's Python client has this file in another directory.
    let path =
        if path == "confluent/types/decimal.proto" { "confluent/type/decimal.proto" } else { path };

    let (_, declarations) = BUILT_IN_FILES.iter().find(|it| it.0 == path)?;
    let package = path.rsplit_once('/')?.0.replace('/', ".");
    let syntax = if path.ends_with("/descriptor.proto") { "proto2" } else { "proto3" };
    Some(format!("syntax = \"{syntax}\"; package {package}; {declarations}"))
}

fn in_import(path: &str, error: SchemaError) -> SchemaError {
    let message = format!("in the import \"{path:.200}\": {error}");
    match error {
        SchemaError::Invalid(_) => SchemaError::Invalid(message),
        SchemaError::TooLarge(_) => SchemaError::TooLarge(message),
    }
}
