//! Parses JWTs. The claims are validated in the `signed` and `unsecured` modules.

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use ottla_types::WallTime;
use serde_json::{Map, Value};

use super::OAuthError;

/// URL-safe Base64, with or without padding.
pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// A parsed but unverified token.
pub(super) struct Jwt<'a> {
    pub(super) header: Map<String, Value>,
    pub(super) claims: Claims,
    /// The encoded header and payload, which the signature covers.
    pub(super) signing_input: &'a str,
    pub(super) signature: Vec<u8>,
}

impl<'a> Jwt<'a> {
    pub(super) fn parse(token: &'a str) -> Result<Self, OAuthError> {
        let malformed = || OAuthError::invalid_token("not a JWT with three Base64-encoded parts");
        let (signing_input, signature) = token.rsplit_once('.').ok_or_else(malformed)?;
        let (header, claims) = signing_input.split_once('.').ok_or_else(malformed)?;
        let object = |part| {
            let bytes = BASE64.decode(part).map_err(|_| malformed())?;
            serde_json::from_slice(&bytes).map_err(|_| {
                OAuthError::invalid_token("the header or payload is not a JSON object")
            })
        };
        let signature = BASE64.decode(signature).map_err(|_| malformed())?;
        Ok(Self {
            header: object(header)?,
            claims: Claims(object(claims)?),
            signing_input,
            signature,
        })
    }

    /// The value of a string header parameter.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.header.get(name).and_then(Value::as_str)
    }
}

pub(super) struct Claims(pub(super) Map<String, Value>);

impl Claims {
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    /// Returns a required, non-blank string claim.
    pub(super) fn required_string(&self, name: &str) -> Result<&str, OAuthError> {
        let text = self.get(name).and_then(Value::as_str);
        text.filter(|text| !text.trim().is_empty()).ok_or_else(|| {
            OAuthError::invalid_token(format!("claim `{name}` is missing or not a string"))
        })
    }

    /// Returns a time claim in seconds since the Unix epoch, possibly fractional.
    pub(super) fn epoch_seconds(&self, name: &str) -> Result<Option<f64>, OAuthError> {
        let value = self.get(name).map(|value| {
            value
                .as_f64()
                .ok_or_else(|| OAuthError::invalid_token(format!("claim `{name}` is not a number")))
        });
        value.transpose()
    }

    /// Returns a claim that is either a list of strings or a single string.
    pub(super) fn strings(&self, name: &str) -> Result<Vec<&str>, OAuthError> {
        let error = || {
            OAuthError::invalid_token(format!(
                "claim `{name}` is neither a string nor a list of strings"
            ))
        };
        match self.get(name) {
            None => Ok(Vec::new()),
            Some(Value::String(text)) => Ok(vec![text]),
            Some(Value::Array(list)) => {
                list.iter().map(|item| item.as_str().ok_or_else(error)).collect()
            }
            Some(_) => Err(error()),
        }
    }
}

/// Converts seconds since the Unix epoch to a timestamp.
pub(super) fn to_wall_time(seconds: f64) -> WallTime {
    #[expect(clippy::cast_possible_truncation, reason = "out-of-range values saturate")]
    WallTime::from_millis((seconds * 1_000.0).round() as i64)
}
