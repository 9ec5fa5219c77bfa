//! Selects the branch of a union for a JSON value, and tells decoding when a value must name its branch.

use std::collections::BTreeSet;

use apache_avro::Schema;
use apache_avro::schema::NamesRef;
use serde_json::{Map, Value};

use super::{DEFAULT_ATTRIBUTE, Encoder, Misfit, Written, type_name};

#[derive(Clone, Copy)]
struct Branch<'a> {
    index: u32,
    schema: &'a Schema,
}

/// The JSON for a value of branch `index`: the plain value if encoding takes it back to that branch, or else a wrapper.
pub(in crate::child) fn union_to_json(
    variants: &[Schema],
    index: u32,
    plain: Value,
    names: &NamesRef<'_>,
) -> Value {
    let rounded = BTreeSet::new();
    let mut encoder = Encoder::new(names, &rounded);
    let branches = encoder.branches(variants);

    match branches.get(index as usize) {
        Some(own) if encoder.needs_wrapper(&branches, *own, &plain) => {
            Value::Object(Map::from_iter([(type_name(own.schema), plain)]))
        }
        _ => plain,
    }
}

impl<'a> Encoder<'a> {
    /// A wrapper takes precedence over a map or a record that looks like one, so that every branch can be selected.
    pub(super) fn write_union(&mut self, variants: &'a [Schema], json: &Value) -> Written {
        let branches = self.branches(variants);

        match unwrap(&branches, json).filter(|_| !self.is_default) {
            None => self.write_plain(&branches, json),
            Some((branch, inner)) => self
                .try_branch(branch, inner)
                .or_else(|misfit| self.write_plain(&branches, json).map_err(|_| misfit)),
        }
    }

    fn write_plain(&mut self, branches: &[Branch<'a>], json: &Value) -> Written {
        let mut candidates = self.candidates(branches, json).into_iter();
        let mut misfits = Vec::new();

        while let Some(branch) = candidates.next() {
            match self.try_branch(branch, json) {
                Ok(()) => return self.reject_other_records(branch, candidates.as_slice(), json),
                Err(misfit) => misfits.push(misfit),
            }
        }

        // The branch that was followed furthest is probably the intended one.
        let is_only = misfits.len() == 1;
        let closest = misfits.into_iter().rev().max_by_key(|misfit| misfit.path.len());
        Err(closest.filter(|it| is_only || !it.path.is_empty()).unwrap_or_else(|| {
            let names = Vec::from_iter(branches.iter().map(|it| type_name(it.schema)));
            Misfit::expected(&format!("one of {}", names.join(", ")), json)
        }))
    }

    /// Records of the same shape mean different things, so none is guessed. A default takes the first that fits.
    fn reject_other_records(
        &mut self,
        chosen: Branch<'a>,
        others: &[Branch<'a>],
        json: &Value,
    ) -> Written {
        if self.is_default || !chosen.is_record() {
            return Ok(());
        }
        let Some(other) = others.iter().find(|it| it.is_record() && self.fits(**it, json)) else {
            return Ok(());
        };

        let [first, second] = [chosen.schema, other.schema].map(type_name);
        Err(Misfit::new(format!(
            "it fits both {first} and {second}; select one, as in {{\"{second}\": {{...}}}}"
        )))
    }

    /// Arrays and objects are judged by their top level, so that nested unions are not encoded again and again.
    fn needs_wrapper(&mut self, branches: &[Branch<'a>], own: Branch<'a>, json: &Value) -> bool {
        let mut others = branches.iter().filter(|it| it.index != own.index);

        match json {
            Value::Object(fields) => {
                unwrap(branches, json).is_some() || others.any(|it| it.takes_fields(fields))
            }
            Value::Array(_) => {
                others.any(|it| matches!(it.schema, Schema::Array(_) | Schema::Duration(_)))
            }
            _ => {
                let candidates = self.candidates(branches, json).into_iter();
                candidates.take_while(|it| it.index != own.index).any(|it| self.fits(it, json))
            }
        }
    }

    fn branches(&self, variants: &'a [Schema]) -> Vec<Branch<'a>> {
        let branch = |(index, schema)| Branch { index, schema: self.resolve(schema) };

        (0..).zip(variants).map(branch).collect()
    }

    /// The branches for a plain value, in the order in which they are tried.
    fn candidates(&self, branches: &[Branch<'a>], json: &Value) -> Vec<Branch<'a>> {
        let mut candidates = branches.to_vec();

        candidates.retain(|it| matches!(it.schema, Schema::Null) == json.is_null());
        if !self.is_default {
            candidates.sort_by_key(|it| it.rank());
        }
        candidates
    }

    fn fits(&mut self, branch: Branch<'a>, json: &Value) -> bool {
        let start = self.output.len();
        let written = self.write(branch.schema, json);

        self.output.truncate(start);
        written.is_ok()
    }

    fn try_branch(&mut self, branch: Branch<'a>, json: &Value) -> Written {
        let start = self.output.len();

        self.write_long(branch.index.into());
        self.write(branch.schema, json).inspect_err(|_| self.output.truncate(start))
    }
}

impl Branch<'_> {
    /// A lower rank is tried first, so that a value goes to a type that keeps all of it.
    fn rank(self) -> u8 {
        match self.schema {
            Schema::Float => 2,
            Schema::Double | Schema::Bytes | Schema::Fixed(_) | Schema::Map(_) => 1,
            _ => 0,
        }
    }

    fn is_record(self) -> bool {
        matches!(self.schema, Schema::Record(_))
    }

    /// Whether it is a record that has these fields, and defaults for all others.
    fn takes_fields(self, given: &Map<String, Value>) -> bool {
        let Schema::Record(record) = self.schema else { return false };
        let mut missing = record.fields.iter().filter(|it| !given.contains_key(&it.name));

        given.keys().all(|name| record.lookup.contains_key(name))
            && missing.all(|it| it.custom_attributes.contains_key(DEFAULT_ATTRIBUTE))
    }
}

/// The branch that a wrapper names, with or without its namespace, and the value in it. Null has no wrapper.
fn unwrap<'a, 'j>(branches: &[Branch<'a>], json: &'j Value) -> Option<(Branch<'a>, &'j Value)> {
    let fields = json.as_object().filter(|fields| fields.len() == 1)?;
    let (name, inner) = fields.iter().next().filter(|(name, _)| *name != "null")?;

    if let Some(branch) = branches.iter().find(|it| type_name(it.schema) == *name) {
        return Some((*branch, inner));
    }

    let has_name = |it: &&Branch<'a>| it.schema.name().is_some_and(|own| own.name() == name);
    let mut named = branches.iter().filter(has_name);
    let branch = named.next()?;
    named.next().is_none().then_some((*branch, inner))
}
