//! Kerberos through the system's GSS-API library (RFC 2744), which is loaded on first use.
//!
//! Calls block: they may read files, and client-side calls contact the key distribution center (KDC) over the network.

#![allow(unsafe_code, reason = "FFI to a C library; each call has a SAFETY comment")]

mod credential;
mod library;
mod profile;
mod service_name;

use std::ffi::{c_int, c_void};
use std::fmt;
use std::ptr::null_mut;

pub use credential::{GssCredential, GssSource};
use library::{Buffer, Data, GssFunctions, Handle, Oid, OmUint32, Principal};
use profile::Profile;
use service_name::{ServicePrincipal, canonical_name};

/// A Kerberos failure.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GssError {
    /// The Kerberos library could not be loaded.
    Unavailable(String),
    /// A library call failed.
    Refused {
        /// The operation that failed.
        doing: &'static str,
        /// The library's error message.
        reason: String,
    },
}

impl fmt::Display for GssError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(reason) => write!(
                f,
                "failed to load the Kerberos library ({reason}): install libgssapi-krb5-2 (Debian) or krb5-libs \
                 (Red Hat)"
            ),
            Self::Refused { doing, reason } => write!(f, "Kerberos failed to {doing}: {reason}"),
        }
    }
}

impl std::error::Error for GssError {}

/// One side of a GSS-API security context, in which both sides authenticate each other.
#[derive(Debug)]
pub struct GssContext {
    raw: Handle,
    /// The client's principal name, once it has authenticated.
    peer: Option<String>,
    /// The service that a client has a ticket for. Every step must name the same one.
    target: Option<Target>,
}

/// The name under which a client requests a service ticket.
#[derive(Debug)]
enum Target {
    Principal(ServicePrincipal),
    /// `service@host`, which the library turns into a principal according to `krb5.conf`.
    HostBased(String),
}

// SAFETY: the library allows a context to be used from any thread, but only by one at a time. Every method that changes
// it takes `&mut self`, and the type is not `Sync`.
unsafe impl Send for GssContext {}

/// The result of processing a token from the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GssStep {
    /// The token to send to the peer; empty if there is none.
    pub message: Vec<u8>,
    /// Whether the context is now established.
    pub is_done: bool,
}

impl Default for GssContext {
    fn default() -> Self {
        Self::new()
    }
}

impl GssContext {
    /// Creates a context that has not processed a token yet.
    pub const fn new() -> Self {
        Self { raw: null_mut(), peer: None, target: None }
    }

    /// Processes a token from a client.
    ///
    /// # Errors
    /// The client failed authentication.
    pub fn accept(
        &mut self,
        credential: &GssCredential,
        message: &[u8],
    ) -> Result<GssStep, GssError> {
        let library = Library::get()?;
        let mut input = Buffer::from_slice(message);
        let mut output = Buffer::EMPTY;
        let mut client = Name { raw: null_mut() };
        let mut minor = 0;

        // SAFETY: every pointer is either null where the API allows it, or points to a value that outlives the call.
        // The context is null or was created by the library, and the message is only read.
        let status = unsafe {
            (library.0.accept_sec_context)(
                &raw mut minor,
                &raw mut self.raw,
                credential.raw,
                &raw mut input,
                null_mut(),
                &raw mut client.raw,
                null_mut(),
                &raw mut output,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };

        // Take the output first, so that it is released even after a failure.
        let reply = library.take_buffer(output);
        library.check_status(status, minor, "accept the client's ticket")?;

        let is_done = status & CONTINUE_NEEDED == 0;
        if is_done {
            self.peer = Some(library.principal_name(&client)?);
        }
        Ok(GssStep { message: reply, is_done })
    }

    /// Produces the client's next token for a service such as `kafka@host`. Pass an empty message to get the first
    /// token.
    ///
    /// The service's principal is the one that Java would use. If the KDC does not know it, the library's own choice is
    /// tried, as in librdkafka: by default, that has the host's canonical name.
    ///
    /// # Errors
    /// No ticket for the service could be obtained, or the service failed authentication.
    pub fn initiate(
        &mut self,
        credential: &GssCredential,
        service: &str,
        message: &[u8],
    ) -> Result<GssStep, GssError> {
        /// `KRB5KDC_ERR_S_PRINCIPAL_UNKNOWN`.
        const UNKNOWN_SERVICE: OmUint32 = 0x96c7_3a07;
        let library = Library::get()?;
        let is_first = self.target.is_none();
        let target = self.target.take().unwrap_or_else(|| library.target(service, credential));

        let mut minor = 0;
        let result = self.initiate_with(credential, target, message, &mut minor);
        if is_first && result.is_err() && minor == UNKNOWN_SERVICE {
            let fallback = Target::HostBased(service.to_owned());
            // The first error names the principal that the host is expected to have.
            return self.initiate_with(credential, fallback, message, &mut minor).or(result);
        }
        result
    }

    fn initiate_with(
        &mut self,
        credential: &GssCredential,
        target: Target,
        message: &[u8],
        minor: &mut OmUint32,
    ) -> Result<GssStep, GssError> {
        /// Mutual authentication, replay detection, sequence checking and integrity.
        const FLAGS: OmUint32 = 2 | 4 | 8 | 32;
        let library = Library::get()?;
        let mut input = Buffer::from_slice(message);
        let mut output = Buffer::EMPTY;
        let mut mechanism = oid(KERBEROS);

        // SAFETY: as in `accept`.
        let status = library.with_name(&target, |name| unsafe {
            (library.0.init_sec_context)(
                &raw mut *minor,
                credential.raw,
                &raw mut self.raw,
                name.raw,
                &raw mut mechanism,
                FLAGS,
                0,
                null_mut(),
                if message.is_empty() { null_mut() } else { &raw mut input },
                null_mut(),
                &raw mut output,
                null_mut(),
                null_mut(),
            )
        })?;
        // Take the output first, so that it is released even after a failure.
        let reply = library.take_buffer(output);
        library.check_status(status, *minor, "obtain a service ticket")?;

        self.target = Some(target);
        Ok(GssStep { message: reply, is_done: status & CONTINUE_NEEDED == 0 })
    }

    /// The client's principal name including the realm, such as `ada@EXAMPLE.COM`, once it has authenticated.
    pub fn peer(&self) -> Option<&str> {
        self.peer.as_deref()
    }

    /// Wraps a message with integrity protection.
    ///
    /// # Errors
    /// The context is not established yet.
    pub fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, GssError> {
        let library = Library::get()?;
        self.ensure_established()?;

        let mut input = Buffer::from_slice(message);
        let mut output = Buffer::EMPTY;
        let mut minor = 0;
        // SAFETY: the library created the context; otherwise as in `accept`.
        let status = unsafe {
            (library.0.wrap)(
                &raw mut minor,
                self.raw,
                0,
                0,
                &raw mut input,
                null_mut(),
                &raw mut output,
            )
        };

        let message = library.take_buffer(output);
        library.check_status(status, minor, "wrap a message").map(|()| message)
    }

    /// Verifies and unwraps an integrity-protected message.
    ///
    /// # Errors
    /// The message was not wrapped by the peer for this context.
    pub fn unwrap(&mut self, message: &[u8]) -> Result<Vec<u8>, GssError> {
        let library = Library::get()?;
        self.ensure_established()?;

        let mut input = Buffer::from_slice(message);
        let mut output = Buffer::EMPTY;
        let mut minor = 0;
        // SAFETY: as in `wrap`.
        let status = unsafe {
            (library.0.unwrap)(
                &raw mut minor,
                self.raw,
                &raw mut input,
                &raw mut output,
                null_mut(),
                null_mut(),
            )
        };

        let message = library.take_buffer(output);
        library.check_status(status, minor, "unwrap a message").map(|()| message)
    }

    /// Rejects a null context, which the library would dereference or report with a less clear error.
    fn ensure_established(&self) -> Result<(), GssError> {
        if self.raw.is_null() {
            let reason = "the security context is not established".to_owned();
            return Err(GssError::Refused { doing: "wrap or unwrap a message", reason });
        }
        Ok(())
    }
}

impl Drop for GssContext {
    fn drop(&mut self) {
        if let Ok(library) = Library::get()
            && !self.raw.is_null()
        {
            let mut minor = 0;
            // SAFETY: the library created the handle, and it is not used again.
            unsafe {
                (library.0.delete_sec_context)(&raw mut minor, &raw mut self.raw, null_mut())
            };
        }
    }
}

/// The default realm from the system's Kerberos configuration.
///
/// # Errors
/// The library is missing, or no default realm is configured.
pub fn gss_default_realm() -> Result<String, GssError> {
    let library = Library::get()?;
    let name = library.import_name("ottla", KERBEROS_NAME)?;
    let text = library.principal_name(&name)?;
    Ok(text.rsplit_once('@').map(|(_, realm)| realm.to_owned()).unwrap_or_default())
}

/// `GSS_S_CONTINUE_NEEDED`: the status bit that requests another token.
const CONTINUE_NEEDED: OmUint32 = 1;
/// The status bits that indicate errors rather than supplementary information.
const ERROR_MASK: OmUint32 = 0xffff_0000;
/// The status bits that hold the error of a correctly called function.
const ROUTINE_ERROR_MASK: OmUint32 = 0x00ff_0000;
/// 1.2.840.113554.1.2.2: the OID of the Kerberos 5 mechanism.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
/// 1.2.840.113554.1.2.2.1: the name type of a Kerberos principal.
const KERBEROS_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
/// 1.2.840.113554.1.2.2.2: the name type of a pointer to a [`Principal`].
const PRINCIPAL_POINTER: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x02";
/// 1.2.840.113554.1.2.1.4: the name type of a host-based service, `service@host`.
const SERVICE_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

/// Wraps an encoded OID. The pointer is mutable only to match the C type; the library never writes through it.
fn oid(bytes: &'static [u8]) -> Oid {
    let length = OmUint32::try_from(bytes.len()).unwrap_or(0);
    Oid { length, elements: bytes.as_ptr().cast::<c_void>().cast_mut() }
}

impl Buffer {
    const EMPTY: Self = Self { length: 0, value: null_mut() };

    /// Borrows `bytes` for calls that only read the buffer.
    fn from_slice(bytes: &[u8]) -> Self {
        Self { length: bytes.len(), value: bytes.as_ptr().cast::<c_void>().cast_mut() }
    }
}

impl Data {
    /// Borrows `text` for calls that only read it.
    fn from_text(text: &str) -> Self {
        Self { magic: 0, length: u32::try_from(text.len()).unwrap_or(0), data: text.as_ptr() }
    }
}

/// A name handle created by the library.
struct Name {
    raw: Handle,
}

impl Drop for Name {
    fn drop(&mut self) {
        if let Ok(library) = Library::get()
            && !self.raw.is_null()
        {
            let mut minor = 0;
            // SAFETY: the library created the handle, and it is not used again.
            unsafe { (library.0.release_name)(&raw mut minor, &raw mut self.raw) };
        }
    }
}

#[derive(Clone, Copy)]
struct Library(&'static GssFunctions);

impl Library {
    fn get() -> Result<Self, GssError> {
        let found = library::functions();
        found.map(Self).map_err(|reason| GssError::Unavailable(reason.to_owned()))
    }

    /// Chooses the name for a service such as `kafka@host`. May block on DNS.
    fn target(self, name: &str, client: &GssCredential) -> Target {
        // Without a profile, the next call into the library reports what is wrong with krb5.conf.
        let Some(((service, host), profile)) =
            name.split_once('@').zip(Profile::load(&self.0.profile))
        else {
            return Target::HostBased(name.to_owned());
        };

        let client_realm = client.user().rsplit('@').next().unwrap_or_default();
        Target::Principal(ServicePrincipal::new(
            service,
            host,
            client_realm,
            |section, key| profile.get(section, key),
            canonical_name,
        ))
    }

    /// Imports `target` for the duration of `call`, because the library reads a [`Principal`] only on first use.
    fn with_name<T>(self, target: &Target, call: impl FnOnce(&Name) -> T) -> Result<T, GssError> {
        /// `KRB5_NT_SRV_HST`. A KDC refers clients to other realms only for this type, which a parsed name lacks.
        const HOST_BASED_SERVICE: i32 = 3;
        let target = match target {
            Target::HostBased(name) => return Ok(call(&self.import_name(name, SERVICE_NAME)?)),
            Target::Principal(principal) => principal,
        };

        let components = [Data::from_text(&target.service), Data::from_text(&target.host)];
        let principal = Principal {
            magic: 0,
            realm: Data::from_text(&target.realm),
            components: components.as_ptr(),
            count: 2,
            name_type: HOST_BASED_SERVICE,
        };
        #[expect(clippy::host_endian_bytes, reason = "the library reads these bytes as a pointer")]
        let pointer = (&raw const principal).expose_provenance().to_ne_bytes();

        let name = self.import_bytes(&pointer, PRINCIPAL_POINTER)?;
        Ok(call(&name))
    }

    fn import_name(self, text: &str, kind: &'static [u8]) -> Result<Name, GssError> {
        self.import_bytes(text.as_bytes(), kind)
    }

    fn import_bytes(self, bytes: &[u8], kind: &'static [u8]) -> Result<Name, GssError> {
        let mut name = Name { raw: null_mut() };
        let mut minor = 0;
        let mut input = Buffer::from_slice(bytes);
        let mut kind = oid(kind);
        // SAFETY: the name and its type are only read, and outlive the call.
        let status = unsafe {
            (self.0.import_name)(&raw mut minor, &raw mut input, &raw mut kind, &raw mut name.raw)
        };
        self.check_status(status, minor, "parse a principal name").map(|()| name)
    }

    /// Formats a name as a Kerberos principal, including the realm.
    fn principal_name(self, name: &Name) -> Result<String, GssError> {
        let mut canonical = Name { raw: null_mut() };
        let mut minor = 0;
        let mut mechanism = oid(KERBEROS);
        // SAFETY: the library created the name, and the other arguments outlive the calls.
        let status = unsafe {
            (self.0.canonicalize_name)(
                &raw mut minor,
                name.raw,
                &raw mut mechanism,
                &raw mut canonical.raw,
            )
        };
        self.check_status(status, minor, "canonicalize a principal name")?;

        let mut output = Buffer::EMPTY;
        // SAFETY: as above.
        let status = unsafe {
            (self.0.display_name)(&raw mut minor, canonical.raw, &raw mut output, null_mut())
        };
        let text = self.take_buffer(output);
        self.check_status(status, minor, "format a principal name")?;

        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Copies a buffer that the library allocated, and releases it.
    fn take_buffer(self, mut buffer: Buffer) -> Vec<u8> {
        if buffer.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library wrote `length` bytes there, which stay valid until they are released below.
        let bytes = unsafe { std::slice::from_raw_parts(buffer.value.cast::<u8>(), buffer.length) };
        let bytes = bytes.to_vec();
        let mut minor = 0;
        // SAFETY: the library allocated the buffer, and it is not used again.
        unsafe { (self.0.release_buffer)(&raw mut minor, &raw mut buffer) };
        bytes
    }

    fn check_status(
        self,
        status: OmUint32,
        minor: OmUint32,
        operation: &'static str,
    ) -> Result<(), GssError> {
        const GSS_CODE: c_int = 1;
        const MECH_CODE: c_int = 2;
        if status & ERROR_MASK == 0 {
            return Ok(());
        }
        // If Kerberos has no code of its own for a failure, the library still maps that zero to a nonzero minor status.
        let mechanism_message = self
            .status_message(minor, MECH_CODE)
            .filter(|text| !matches!(text.as_str(), "" | "Success" | "Unknown code 0"));
        let reason =
            mechanism_message.or_else(|| self.status_message(status, GSS_CODE)).unwrap_or_default();
        Err(GssError::Refused { doing: operation, reason })
    }

    /// The library's first message for a status code. It may have more, but the first names the cause.
    fn status_message(self, status: OmUint32, kind: c_int) -> Option<String> {
        if status == 0 {
            return None;
        }

        let mut message_context = 0;
        let mut minor = 0;
        let mut output = Buffer::EMPTY;
        let mut mechanism = oid(KERBEROS);
        // SAFETY: all arguments outlive the call.
        let result = unsafe {
            (self.0.display_status)(
                &raw mut minor,
                status,
                kind,
                &raw mut mechanism,
                &raw mut message_context,
                &raw mut output,
            )
        };

        let text = self.take_buffer(output);
        (result & ERROR_MASK == 0).then(|| String::from_utf8_lossy(&text).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes with or without the library; the broker's tests use a real KDC.
    #[test]
    fn a_missing_keytab_is_an_error_with_its_cause() {
        let keytab = std::env::temp_dir().join("ottla-no-such.keytab");
        let error = GssCredential::server("kafka/h@REALM", Some(&keytab)).unwrap_err();
        match &error {
            GssError::Unavailable(_) => assert!(error.to_string().contains("install"), "{error}"),
            GssError::Refused { doing, reason } => {
                assert_eq!(*doing, "read this node's keytab");
                assert!(reason.contains("ottla-no-such.keytab"), "{error}");
            }
        }
        let mut context = GssContext::new();
        assert!(context.wrap(b"x").is_err() && context.peer().is_none());
    }
}
