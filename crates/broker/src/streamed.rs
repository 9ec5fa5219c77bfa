//! Responses with an array as large as the cluster, whose elements are built one at a time during encoding. Building
//! them all first takes about ten times the memory of the encoded response.

use ottla_codec::{DecodeError, EncodeError, Message, Reader, Sink};

/// The source of a response's largest array.
pub(crate) trait Elements<R> {
    /// Encodes `response` with these elements in that array.
    fn encode<S: Sink>(&self, response: &R, version: i16, sink: &mut S) -> Result<(), EncodeError>;

    /// Builds all elements, and stores them in that array.
    fn store_in(&self, response: &mut R);
}

/// A response, and optionally the elements that replace its largest array.
pub(crate) struct Streamed<R, E> {
    pub(crate) response: R,
    pub(crate) elements: Option<E>,
}

impl<R, E: Elements<R>> Streamed<R, E> {
    /// Builds the elements now if clients have quotas, because the request quota is charged before encoding.
    pub(crate) fn chargeable(mut self, has_client_quotas: bool) -> Self {
        if let Some(elements) = self.elements.take_if(|_| has_client_quotas) {
            elements.store_in(&mut self.response);
        }
        self
    }
}

impl<R, E> From<R> for Streamed<R, E> {
    fn from(response: R) -> Self {
        Self { response, elements: None }
    }
}

impl<R: Message, E: Elements<R>> Message for Streamed<R, E> {
    const NAME: &'static str = R::NAME;
    const VERSIONS: (i16, i16) = R::VERSIONS;

    fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        R::decode(reader, version).map(Self::from)
    }

    fn encode<S: Sink>(&self, version: i16, sink: &mut S) -> Result<(), EncodeError> {
        match &self.elements {
            Some(elements) => elements.encode(&self.response, version, sink),
            None => self.response.encode(version, sink),
        }
    }

    fn throttle_time_ms(&mut self) -> Option<&mut i32> {
        self.response.throttle_time_ms()
    }
}
