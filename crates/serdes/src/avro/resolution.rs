//! Avro's schema resolution for one reader's type and one writer's type, without looking into nested types.

use std::collections::HashMap;

use super::message::{PathStep, quote, quote_some};
use super::model::{Enum, Field, Kind, Primitive, Record, Type, TypeId, Types};
use crate::{Budget, TooComplex};

/// The price of indexing an alias. Every union repeats the aliases of its branches, so this bounds memory.
const ALIAS_INDEX_STEPS: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Pair {
    pub(super) reader: TypeId,
    pub(super) writer: TypeId,
}

/// A pair is compatible if it has no mismatch, and its nested pairs are compatible.
#[derive(Default)]
pub(super) struct Resolution<'a> {
    pub(super) mismatches: Vec<Mismatch<'a>>,
    pub(super) nested: Vec<Nested<'a>>,
    /// Whether one compatible nested pair is enough. They are then branches of the reader's union, best match first.
    pub(super) is_choice: bool,
    /// The writer's enum symbols that the reader replaces with its default.
    pub(super) defaulted_symbols: Vec<&'a str>,
}

pub(super) struct Nested<'a> {
    pub(super) pair: Pair,
    /// `None` for the branch of a union.
    pub(super) step: Option<PathStep<'a>>,
}

pub(super) enum Mismatch<'a> {
    Type,
    Name,
    Size { reader: usize, writer: usize },
    MissingSymbols(Vec<&'a str>),
    MissingBranch,
    MissingDefault(&'a str),
    AmbiguousField(&'a str),
}

impl<'a> Mismatch<'a> {
    /// The reader's field that this is about, if it is not about the types themselves.
    pub(super) fn field(&self) -> Option<&'a str> {
        match self {
            Self::MissingDefault(name) | Self::AmbiguousField(name) => Some(name),
            _ => None,
        }
    }

    pub(super) fn describe(&self, reader: &Type, writer: &Type) -> String {
        let reader_type = reader.describe();
        let writer_type = writer.describe();

        match self {
            Self::Type => format!(
                "the reader's type {reader_type} cannot read the writer's type {writer_type}; \
                 keep the type, or give the reader a union of both"
            ),
            Self::Name => format!(
                "the reader's {reader_type} has another name than the writer's {writer_type}; \
                 keep the name, or add {} to the reader's aliases",
                quote(writer.full_name())
            ),
            Self::Size { reader, writer } => format!(
                "the reader's {reader_type} has size {reader}, but the writer's has size {writer}; keep the size"
            ),
            Self::MissingSymbols(symbols) => format!(
                "the reader's {reader_type} lacks the writer's symbols {}; add them, or give the reader's enum a default",
                quote_some(symbols)
            ),
            Self::MissingBranch => format!(
                "the reader's union has no branch for the writer's type {writer_type}; add that branch"
            ),
            Self::MissingDefault(_) => {
                "the reader's field has no default, and the writer lacks the field; \
                 give it a default or, if it was renamed, the writer's name as an alias"
                    .to_owned()
            }
            Self::AmbiguousField(_) => {
                "the name and the aliases of the reader's field match the writer's fields \
                 more than once; remove an alias"
                    .to_owned()
            }
        }
    }
}

pub(super) struct Resolver<'a> {
    readers: &'a Types,
    writers: &'a Types,
    budget: &'a mut Budget,
    /// For the reader's unions, so that comparing two large unions is not quadratic.
    branch_indexes: HashMap<TypeId, BranchIndex<'a>>,
}

type BranchIndex<'a> = HashMap<BranchKey<'a>, Vec<TypeId>>;

#[derive(PartialEq, Eq, Hash)]
enum BranchKey<'a> {
    Unnamed,
    SimpleName(&'a str),
    Alias(&'a str),
}

impl<'a> Resolver<'a> {
    pub(super) fn new(readers: &'a Types, writers: &'a Types, budget: &'a mut Budget) -> Self {
        Self { readers, writers, budget, branch_indexes: HashMap::new() }
    }

    pub(super) fn resolve(&mut self, pair: Pair) -> Result<Resolution<'a>, TooComplex> {
        let reader = self.readers.get(pair.reader);
        let writer = self.writers.get(pair.writer);
        let mut resolution = Resolution::default();
        self.budget.spend(1 + reader.properties.len() + writer.properties.len())?;

        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                for branch in branches {
                    resolution.nest(pair.reader, *branch, None);
                }
            }
            (Kind::Union(branches), _) => self.choose_branch(pair, branches, &mut resolution)?,
            _ if !is_readable_kind(&reader.kind, &writer.kind) => {
                resolution.mismatches.push(Mismatch::Type);
            }
            _ => self.resolve_contents(reader, writer, &mut resolution)?,
        }

        self.budget.spend(resolution.nested.len())?;
        Ok(resolution)
    }

    fn choose_branch(
        &mut self,
        pair: Pair,
        branches: &[TypeId],
        resolution: &mut Resolution<'a>,
    ) -> Result<(), TooComplex> {
        if !self.branch_indexes.contains_key(&pair.reader) {
            let index = self.index_branches(branches)?;
            self.branch_indexes.insert(pair.reader, index);
        }

        let writer = self.writers.get(pair.writer);
        let keys = match writer.name() {
            Some(name) => vec![BranchKey::SimpleName(name.simple()), BranchKey::Alias(name.full())],
            None => vec![BranchKey::Unnamed],
        };
        let index = self.branch_indexes.get(&pair.reader);
        let mut candidates: Vec<TypeId> =
            keys.iter().filter_map(|key| index?.get(key)).flatten().copied().collect();
        self.budget.spend((1 + candidates.len()) * text_steps(writer.full_name()))?;

        candidates.retain(|id| is_readable_kind(&self.readers.get(*id).kind, &writer.kind));
        candidates.sort_by_cached_key(|id| self.readers.get(*id).full_name() != writer.full_name());
        if candidates.is_empty() {
            resolution.mismatches.push(Mismatch::MissingBranch);
        }

        resolution.is_choice = true;
        for candidate in candidates {
            resolution.nest(candidate, pair.writer, None);
        }
        Ok(())
    }

    fn index_branches(&mut self, branches: &[TypeId]) -> Result<BranchIndex<'a>, TooComplex> {
        let mut index = BranchIndex::new();

        for id in branches {
            let branch = self.readers.get(*id);
            let key =
                branch.name().map_or(BranchKey::Unnamed, |it| BranchKey::SimpleName(it.simple()));
            self.budget.spend(text_steps(branch.full_name()))?;
            index.entry(key).or_default().push(*id);

            for alias in branch.aliases() {
                self.budget.spend(ALIAS_INDEX_STEPS + text_steps(alias.full()))?;
                index.entry(BranchKey::Alias(alias.full())).or_default().push(*id);
            }
        }
        Ok(index)
    }

    fn resolve_contents(
        &mut self,
        reader: &'a Type,
        writer: &'a Type,
        resolution: &mut Resolution<'a>,
    ) -> Result<(), TooComplex> {
        if !self.names_match(reader, writer)? {
            resolution.mismatches.push(Mismatch::Name);
        }

        match (&reader.kind, &writer.kind) {
            (Kind::Array(reader), Kind::Array(writer)) => {
                resolution.nest(*reader, *writer, Some(PathStep::ArrayItem));
            }
            (Kind::Map(reader), Kind::Map(writer)) => {
                resolution.nest(*reader, *writer, Some(PathStep::MapValue));
            }
            (&Kind::Fixed(reader), &Kind::Fixed(writer)) if reader != writer => {
                resolution.mismatches.push(Mismatch::Size { reader, writer });
            }
            (Kind::Enum(reader), Kind::Enum(writer)) => {
                self.resolve_symbols(reader, writer, resolution)?;
            }
            (Kind::Record(reader), Kind::Record(writer)) => {
                for field in &reader.fields {
                    self.resolve_field(field, writer, resolution)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Namespaces are ignored, except in aliases.
    fn names_match(&mut self, reader: &Type, writer: &Type) -> Result<bool, TooComplex> {
        let (Some(reader_name), Some(writer_name)) = (reader.name(), writer.name()) else {
            return Ok(true);
        };

        self.budget.spend((1 + reader.aliases().len()) * text_steps(writer_name.full()))?;
        Ok(reader_name.simple() == writer_name.simple() || reader.aliases().contains(writer_name))
    }

    fn resolve_symbols(
        &mut self,
        reader: &Enum,
        writer: &'a Enum,
        resolution: &mut Resolution<'a>,
    ) -> Result<(), TooComplex> {
        let mut missing = Vec::new();
        for symbol in &writer.symbols {
            self.budget.spend(text_steps(symbol))?;
            if !reader.symbol_set.contains(symbol) {
                missing.push(symbol.as_str());
            }
        }

        self.budget.spend(reader.default.as_deref().map_or(0, text_steps))?;
        if reader.default.as_ref().is_some_and(|it| reader.symbol_set.contains(it)) {
            resolution.defaulted_symbols = missing;
        } else if !missing.is_empty() {
            resolution.mismatches.push(Mismatch::MissingSymbols(missing));
        }
        Ok(())
    }

    fn resolve_field(
        &mut self,
        field: &'a Field,
        writer: &Record,
        resolution: &mut Resolution<'a>,
    ) -> Result<(), TooComplex> {
        let names = || [&field.name].into_iter().chain(&field.aliases);
        self.budget.spend(names().map(|it| text_steps(it)).sum())?;

        let mut matches = names().filter_map(|name| writer.field(name));
        match (matches.next(), matches.next()) {
            (Some(written), None) => {
                resolution.nest(field.type_id, written.type_id, Some(PathStep::Field(&field.name)));
            }
            (Some(_), Some(_)) => resolution.mismatches.push(Mismatch::AmbiguousField(&field.name)),
            (None, _) if field.default.is_some() => {}
            (None, _) => resolution.mismatches.push(Mismatch::MissingDefault(&field.name)),
        }
        Ok(())
    }
}

impl<'a> Resolution<'a> {
    fn nest(&mut self, reader: TypeId, writer: TypeId, step: Option<PathStep<'a>>) {
        self.nested.push(Nested { pair: Pair { reader, writer }, step });
    }
}

fn is_readable_kind(reader: &Kind, writer: &Kind) -> bool {
    use Primitive::{Bytes, Double, Float, Int, Long, String};

    match (reader, writer) {
        (Kind::Primitive(Long), Kind::Primitive(Int))
        | (Kind::Primitive(Float), Kind::Primitive(Int | Long))
        | (Kind::Primitive(Double), Kind::Primitive(Int | Long | Float))
        | (Kind::Primitive(Bytes), Kind::Primitive(String))
        | (Kind::Primitive(String), Kind::Primitive(Bytes)) => true,
        _ => reader.keyword() == writer.keyword(),
    }
}

fn text_steps(text: &str) -> usize {
    1 + text.len() / 64
}
