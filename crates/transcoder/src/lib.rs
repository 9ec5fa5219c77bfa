//! Converts records between JSON and the formats of a schema registry.
