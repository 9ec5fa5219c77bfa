//! Protobuf schemas, which are rejected for now.
#![allow(unused_variables, reason = "only the interface exists")]

use crate::*;

#[derive(Debug)]
pub(crate) enum ProtobufSchema {}

impl ProtobufSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import<'_>],
        origin: Origin,
    ) -> Result<Self, SchemaError> {
        Err(SchemaError::Invalid("this schema type is not supported".to_owned()))
    }
    pub(crate) fn render(&self) -> String {
        match *self {}
    }
    pub(crate) fn normalize(&self) -> String {
        match *self {}
    }
    pub(crate) fn format(&self, format: &str) -> Option<String> {
        match *self {}
    }
    pub(crate) fn record_name(&self, message_indexes: &[u32]) -> Option<&str> {
        match *self {}
    }
    pub(crate) fn compare_as_reader(
        &self,
        writer: &Self,
        budget: &mut Budget,
    ) -> Result<Comparison, TooComplex> {
        match *self {}
    }
    pub(crate) fn validate(
        &self,
        message_indexes: &[u32],
        payload: &[u8],
        budget: &mut Budget,
    ) -> Result<(), PayloadError> {
        match *self {}
    }
}
