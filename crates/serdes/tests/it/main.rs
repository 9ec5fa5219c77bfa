//! Tests of the public interface, in one binary.

mod avro;
mod json;
mod protobuf;
