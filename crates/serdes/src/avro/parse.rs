//! Builds types from the texts of a schema and its imports.

use std::collections::{HashMap, HashSet};
use std::mem;

use super::document::{Json, Member, find, find_str};
use super::message::{quote, within};
use super::model::{Declaration, Enum, Field, Kind, Primitive, Record, Type, TypeId, Types};
use super::names::{Name, is_identifier};
use super::{defaults, redefinition};
use crate::{Budget, Origin, SchemaError};

/// Limits the total length of all full names and references, which a long namespace would otherwise multiply.
const NAME_BYTES_MAX: usize = 16 << 20;

/// On any type these attributes are not properties, and are dropped where they have no meaning.
const TYPE_ATTRIBUTES: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
];
const FIELD_ATTRIBUTES: &[&str] = &["name", "type", "doc", "default", "order", "aliases"];

pub(super) struct Parser {
    types: Types,
    /// The first definition of each full name, from its start.
    definitions: HashMap<String, TypeId>,
    /// The primitives without properties, which all their uses share.
    primitives: HashMap<Primitive, TypeId>,
    name_bytes: Budget,
    origin: Origin,
    /// The innermost field or named type that is being parsed, for messages.
    place: String,
    deferred: Deferred,
}

/// What can be checked only at the end of a text, because a name may be used before its definition.
#[derive(Default)]
struct Deferred {
    forward_references: HashMap<String, ForwardReference>,
    /// The named types, redefinitions included.
    defined: Vec<TypeId>,
}

struct ForwardReference {
    id: TypeId,
    place: String,
}

impl Parser {
    pub(super) fn new() -> Self {
        Self {
            types: Types::default(),
            definitions: HashMap::new(),
            primitives: HashMap::new(),
            name_bytes: Budget::new(NAME_BYTES_MAX as u64),
            origin: Origin::Stored,
            place: String::new(),
            deferred: Deferred::default(),
        }
    }

    /// Parses a text that may use the named types of all earlier texts.
    pub(super) fn parse(&mut self, text: &str, origin: Origin) -> Result<TypeId, SchemaError> {
        self.origin = origin;
        self.place = "the top level".to_owned();
        let root = self.parse_type(&Json::parse(text)?, "")?;

        let deferred = mem::take(&mut self.deferred);
        if let Some((name, reference)) = deferred.forward_references.iter().min_by_key(|it| it.0) {
            return Err(SchemaError::Invalid(format!(
                "{}: unknown type {}; define it, or add a reference to the schema that does",
                reference.place,
                quote(name)
            )));
        }

        for id in &deferred.defined {
            redefinition::check(&self.types, self.first_definition(*id), *id)?;
        }
        if origin == Origin::New {
            defaults::check(&self.types, &deferred.defined)?;
        }
        Ok(self.first_definition(root))
    }

    pub(super) fn into_types(self) -> Types {
        self.types
    }

    fn first_definition(&self, id: TypeId) -> TypeId {
        let name = self.types.get(id).name();
        name.and_then(|it| self.definitions.get(it.full())).copied().unwrap_or(id)
    }

    fn parse_type(&mut self, json: &Json, namespace: &str) -> Result<TypeId, SchemaError> {
        match json {
            Json::String(name) => self.resolve(name, namespace),
            Json::Array(branches) => self.parse_union(branches, namespace),
            Json::Object(members) => self.parse_object(members, namespace),
            _ => Err(self.invalid("a type must be a name, an object or an array")),
        }
    }

    fn resolve(&mut self, text: &str, namespace: &str) -> Result<TypeId, SchemaError> {
        if let Some(primitive) = Primitive::from_name(text) {
            let add = || self.types.add(Type::new(Kind::Primitive(primitive)));
            return Ok(*self.primitives.entry(primitive).or_insert_with(add));
        }

        let name = self.qualify(text, namespace)?;
        let full_name = if text.starts_with('.') { text } else { name.full() };
        if let Some(id) = self.definitions.get(full_name) {
            return Ok(*id);
        }

        // The null namespace is the fallback. Since Java Avro 1.12 that excludes the enclosing records.
        if let Some(id) = self.definitions.get(text) {
            let is_enclosing = matches!(self.types.get(*id).kind, Kind::Undefined);
            if !is_enclosing || self.origin == Origin::Stored {
                return Ok(*id);
            }
        }

        let reference = self.deferred.forward_references.entry(full_name.to_owned());
        let reference = reference.or_insert_with(|| ForwardReference {
            id: self.types.add(Type::new(Kind::Undefined)),
            place: self.place.clone(),
        });
        Ok(reference.id)
    }

    fn parse_union(&mut self, branches: &[Json], namespace: &str) -> Result<TypeId, SchemaError> {
        let mut ids = Vec::new();
        let mut seen = HashSet::new();

        for branch in branches {
            if matches!(branch, Json::Array(_)) {
                return Err(self.invalid("a union cannot contain a union; merge the two"));
            }

            let id = self.parse_type(branch, namespace)?;
            let branch = self.types.get(id);
            let is_named = branch.name().is_some() || matches!(branch.kind, Kind::Undefined);
            let identity = if is_named {
                BranchIdentity::Named(self.first_definition(id))
            } else {
                BranchIdentity::Unnamed(branch.kind.keyword())
            };
            if !seen.insert(identity) {
                return Err(self.invalid(&format!(
                    "branch {} of the union repeats the type of an earlier branch",
                    ids.len() + 1
                )));
            }
            ids.push(id);
        }
        Ok(self.types.add(Type::new(Kind::Union(ids))))
    }

    fn parse_object(&mut self, members: &[Member], namespace: &str) -> Result<TypeId, SchemaError> {
        let keyword = self.required_str(members, "type")?;
        let kind = match keyword {
            "record" | "error" | "enum" | "fixed" => {
                return self.parse_named(keyword, members, namespace);
            }
            "array" => Kind::Array(self.parse_type(self.required(members, "items")?, namespace)?),
            "map" => Kind::Map(self.parse_type(self.required(members, "values")?, namespace)?),
            _ => match Primitive::from_name(keyword) {
                Some(primitive) => Kind::Primitive(primitive),
                None => return self.resolve(keyword, namespace),
            },
        };

        let properties = properties(members, TYPE_ATTRIBUTES);
        Ok(self.types.add(Type { kind, declaration: None, properties }))
    }

    fn parse_named(
        &mut self,
        keyword: &str,
        members: &[Member],
        namespace: &str,
    ) -> Result<TypeId, SchemaError> {
        let name = self.parse_name(members, namespace)?;
        let outer_place =
            mem::replace(&mut self.place, format!("{keyword} {}", quote(name.full())));
        let aliases = self.parse_type_aliases(members, name.namespace())?;

        let id = match self.deferred.forward_references.remove(name.full()) {
            Some(reference) => reference.id,
            None => self.types.add(Type::new(Kind::Undefined)),
        };
        self.definitions.entry(name.full().to_owned()).or_insert(id);
        self.deferred.defined.push(id);

        let mut properties = properties(members, TYPE_ATTRIBUTES);
        let kind = match keyword {
            "enum" => {
                properties.retain(|it| it.key != "default");
                self.parse_enum(members)?
            }
            "fixed" => self.parse_fixed(members)?,
            _ => self.parse_record(members, name.namespace(), keyword == "error")?,
        };

        let doc = find_str(members, "doc").map(str::to_owned);
        let declaration = Some(Box::new(Declaration { name, doc, aliases }));
        self.types.replace(id, Type { kind, declaration, properties });
        self.place = outer_place;
        Ok(id)
    }

    fn parse_name(&mut self, members: &[Member], namespace: &str) -> Result<Name, SchemaError> {
        let namespace = find_str(members, "namespace").unwrap_or(namespace);
        let name = self.qualify(self.required_str(members, "name")?, namespace)?;

        self.check_identifier("name", name.simple())?;
        if !name.namespace().is_empty() {
            for part in name.namespace().split('.') {
                self.check_identifier("namespace part", part)?;
            }
        }

        if Primitive::from_name(name.full()).is_some() {
            let problem =
                format!("{} is a primitive type; choose another name", quote(name.full()));
            return Err(self.invalid(&problem));
        }
        Ok(name)
    }

    fn parse_type_aliases(
        &mut self,
        members: &[Member],
        namespace: &str,
    ) -> Result<Vec<Name>, SchemaError> {
        let mut aliases = Vec::new();
        let mut seen = HashSet::new();

        for text in self.alias_texts(members)? {
            // Java stores `.A` as `A`, which then is in the type's namespace.
            let text = text.strip_prefix('.').filter(|it| !it.contains('.')).unwrap_or(text);
            let alias = self.qualify(text, namespace)?;
            self.check_identifier("alias", alias.simple())?;

            if seen.insert(alias.clone()) {
                aliases.push(alias);
            }
        }
        Ok(aliases)
    }

    fn parse_record(
        &mut self,
        members: &[Member],
        namespace: &str,
        is_error: bool,
    ) -> Result<Kind, SchemaError> {
        let mut record = Record { is_error, ..Record::default() };

        for json in self.required_array(members, "fields")? {
            let Json::Object(members) = json else {
                return Err(self.invalid("each field must be an object with `name` and `type`"));
            };
            let name = self.required_str(members, "name")?;
            self.check_identifier("field name", name)?;
            if record.positions.insert(name.to_owned(), record.fields.len()).is_some() {
                return Err(self.invalid(&format!("two fields are named {}", quote(name))));
            }

            let field_place = format!("field {} of {}", quote(name), self.place);
            let record_place = mem::replace(&mut self.place, field_place);
            record.fields.push(self.parse_field(name, members, namespace)?);
            self.place = record_place;
        }
        Ok(Kind::Record(Box::new(record)))
    }

    fn parse_field(
        &mut self,
        name: &str,
        members: &[Member],
        namespace: &str,
    ) -> Result<Field, SchemaError> {
        let type_id = self.parse_type(self.required(members, "type")?, namespace)?;

        let order = find(members, "order").map(|it| it.as_str().map(str::to_ascii_lowercase));
        let order = match order.as_ref().map(Option::as_deref) {
            None | Some(Some("ascending")) => None,
            Some(Some("descending")) => Some("descending"),
            Some(Some("ignore")) => Some("ignore"),
            _ => return Err(self.invalid("`order` must be ascending, descending or ignore")),
        };

        let kind = &self.types.get(type_id).kind;
        Ok(Field {
            name: name.to_owned(),
            type_id,
            doc: find_str(members, "doc").map(str::to_owned),
            default: find(members, "default").map(|it| defaults::parse(it, kind)),
            order,
            aliases: self.alias_texts(members)?.into_iter().map(str::to_owned).collect(),
            properties: properties(members, FIELD_ATTRIBUTES),
        })
    }

    fn parse_enum(&self, members: &[Member]) -> Result<Kind, SchemaError> {
        let mut parsed = Enum::default();

        for json in self.required_array(members, "symbols")? {
            let symbol = json.as_str().ok_or_else(|| self.invalid("symbols must be strings"))?;
            self.check_identifier("symbol", symbol)?;
            if !parsed.symbol_set.insert(symbol.to_owned()) {
                return Err(self.invalid(&format!("the symbol {} is repeated", quote(symbol))));
            }
            parsed.symbols.push(symbol.to_owned());
        }

        if let Some(default) = find_str(members, "default") {
            if self.origin == Origin::New && !parsed.symbol_set.contains(default) {
                let problem = format!("the default {} is not one of the symbols", quote(default));
                return Err(self.invalid(&problem));
            }
            parsed.default = Some(default.to_owned());
        }
        Ok(Kind::Enum(Box::new(parsed)))
    }

    fn parse_fixed(&self, members: &[Member]) -> Result<Kind, SchemaError> {
        /// Java's longest array.
        const BYTES_MAX: usize = i32::MAX as usize - 8;

        match self.required(members, "size")?.as_i64().map(usize::try_from) {
            Some(Ok(size)) if size <= BYTES_MAX => Ok(Kind::Fixed(size)),
            _ => Err(self.invalid(&format!("`size` must be an integer from 0 to {BYTES_MAX}"))),
        }
    }

    /// The distinct aliases, in their order.
    fn alias_texts<'a>(&self, members: &'a [Member]) -> Result<Vec<&'a str>, SchemaError> {
        if find(members, "aliases").is_none() {
            return Ok(Vec::new());
        }

        let texts: Option<Vec<&str>> =
            self.required_array(members, "aliases")?.iter().map(Json::as_str).collect();
        let mut texts = texts.ok_or_else(|| self.invalid("aliases must be strings"))?;

        let mut seen = HashSet::new();
        texts.retain(|it| seen.insert(*it));
        Ok(texts)
    }

    fn qualify(&mut self, text: &str, namespace: &str) -> Result<Name, SchemaError> {
        if self.name_bytes.spend(text.len() + namespace.len()).is_err() {
            return Err(SchemaError::TooLarge(format!(
                "the names have more than {NAME_BYTES_MAX} bytes with their namespaces; shorten the namespaces"
            )));
        }
        Ok(Name::new(text, namespace))
    }

    fn check_identifier(&self, role: &str, text: &str) -> Result<(), SchemaError> {
        if self.origin == Origin::Stored || is_identifier(text) {
            return Ok(());
        }
        Err(self.invalid(&format!(
            "the {role} {} is invalid; use ASCII letters, digits and `_`, and do not start with a digit",
            quote(text)
        )))
    }

    fn required<'a>(&self, members: &'a [Member], key: &str) -> Result<&'a Json, SchemaError> {
        find(members, key).ok_or_else(|| self.invalid(&format!("`{key}` is missing")))
    }

    fn required_str<'a>(&self, members: &'a [Member], key: &str) -> Result<&'a str, SchemaError> {
        let text = self.required(members, key)?.as_str();
        text.ok_or_else(|| self.invalid(&format!("`{key}` must be a string")))
    }

    fn required_array<'a>(
        &self,
        members: &'a [Member],
        key: &str,
    ) -> Result<&'a [Json], SchemaError> {
        match self.required(members, key)? {
            Json::Array(items) => Ok(items),
            _ => Err(self.invalid(&format!("`{key}` must be an array"))),
        }
    }

    fn invalid(&self, problem: &str) -> SchemaError {
        within(&self.place, SchemaError::Invalid(problem.to_owned()))
    }
}

#[derive(PartialEq, Eq, Hash)]
enum BranchIdentity {
    Named(TypeId),
    Unnamed(&'static str),
}

fn properties(members: &[Member], reserved: &[&str]) -> Vec<Member> {
    members.iter().filter(|it| !reserved.contains(&it.key.as_str())).cloned().collect()
}
