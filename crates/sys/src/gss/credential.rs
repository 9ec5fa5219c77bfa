//! Kerberos credentials, from a keytab or a ticket cache.

use std::collections::BTreeMap;
use std::ffi::{CString, c_int};
use std::path::Path;
use std::ptr::{null, null_mut};

use parking_lot::Mutex;

use super::library::{Handle, KeyValue, KeyValues, OidSet, OmUint32};
use super::{GssError, KERBEROS, KERBEROS_NAME, Library, Name, ROUTINE_ERROR_MASK, oid};

/// `GSS_C_INITIATE`.
const INITIATE: c_int = 1;
/// `GSS_C_ACCEPT`.
const ACCEPT: c_int = 2;
/// `GSS_C_INDEFINITE`: an unlimited lifetime.
const INDEFINITE: OmUint32 = OmUint32::MAX;
/// `GSS_S_CREDENTIALS_EXPIRED`.
const CREDENTIALS_EXPIRED: OmUint32 = 11 << 16;

const OBTAIN_TICKET: &str = "obtain a ticket";

/// For each principal and keytab, the number of in-memory ticket caches that were abandoned with an expired ticket.
/// They are not destroyed, because older libraries would free them under other threads. Each outage adds one.
static CACHE_GENERATIONS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// The keys or ticket with which one side authenticates.
#[derive(Debug)]
pub struct GssCredential {
    pub(super) raw: Handle,
    user: String,
}

// SAFETY: the library locks the state that credentials share, so a credential may be used from any thread, also
// concurrently. This module only reads a credential after creating it.
unsafe impl Send for GssCredential {}
// SAFETY: as above.
unsafe impl Sync for GssCredential {}

/// Where a client's ticket comes from.
#[derive(Clone, Copy, Debug)]
pub enum GssSource<'a> {
    /// A keytab file, whose keys are used to obtain a ticket.
    Keytab(&'a Path),
    /// A ticket cache, as filled by `kinit`; `None` is the default cache.
    Cache(Option<&'a str>),
}

impl GssCredential {
    /// Acquires the credential of a server principal such as `kafka/host.example.com@REALM`. Uses the default keytab if
    /// none is given.
    ///
    /// # Errors
    /// The library is missing, or the keytab has no key for this principal.
    pub fn server(principal: &str, keytab: Option<&Path>) -> Result<Self, GssError> {
        const OPERATION: &str = "read this node's keytab";
        let credential = match keytab {
            Some(path) => Self::read_keytab(Some(principal), path, OPERATION)?,
            None => Self::acquire(Some(principal), ACCEPT, &[], OPERATION)?,
        };

        credential.with_user()?.ok_or_else(|| refused(OPERATION, "the credential has expired"))
    }

    /// Acquires a client credential. Uses the source's first principal if none is given.
    ///
    /// # Errors
    /// The library is missing, there is neither a ticket nor a key, or the KDC rejects the request.
    pub fn client(principal: Option<&str>, source: GssSource<'_>) -> Result<Self, GssError> {
        match source {
            GssSource::Keytab(path) => Self::from_keytab(principal, path).map_err(|error| {
                // The library reports an unusable client keytab as a missing ticket cache.
                let unusable = Self::read_keytab(principal, path, "read the keytab").err();
                unusable.unwrap_or_else(|| with_keytab(error, path))
            }),
            GssSource::Cache(cache) => {
                let store = cache.map(|cache| ("ccache", cache));
                let credential =
                    Self::acquire(principal, INITIATE, store.as_slice(), OBTAIN_TICKET)?;

                let expired = "the ticket in the ticket cache has expired; run kinit";
                credential.with_user()?.ok_or_else(|| refused(OBTAIN_TICKET, expired))
            }
        }
    }

    fn from_keytab(principal: Option<&str>, path: &Path) -> Result<Self, GssError> {
        let keytab = format!("FILE:{}", path.display());
        // Use a separate cache per principal and keytab: a cache holds one principal's tickets, and the default cache
        // belongs to the logged-in user.
        let owner = format!("{}:{}", principal.unwrap_or_default(), path.display());
        let acquire = |generation: u64| {
            let cache = format!("MEMORY:{generation}:{owner}");
            let store = [("client_keytab", keytab.as_str()), ("ccache", cache.as_str())];
            Self::acquire(principal, INITIATE, &store, OBTAIN_TICKET)?.with_user()
        };

        let generation = CACHE_GENERATIONS.lock().get(&owner).copied().unwrap_or_default();
        if let Some(credential) = acquire(generation)? {
            return Ok(credential);
        }

        // While a cache holds a ticket, even an expired one, the library hides why it could not get a new one, and
        // tries only every 30 seconds. With an empty cache it tries at once, and reports the cause.
        let next = generation.saturating_add(1);
        let mut generations = CACHE_GENERATIONS.lock();
        let current = generations.entry(owner.clone()).or_default();
        *current = next.max(*current);
        drop(generations);

        let expired = "the new ticket has already expired; check for clock skew";
        acquire(next)?.ok_or_else(|| refused(OBTAIN_TICKET, expired))
    }

    /// Fails unless the keytab is readable and has a key for the principal. Does not contact the KDC.
    fn read_keytab(
        principal: Option<&str>,
        path: &Path,
        operation: &'static str,
    ) -> Result<Self, GssError> {
        Library::get()?;
        // The library does not distinguish a missing file from an unreadable or empty one.
        std::fs::File::open(path)
            .map_err(|error| with_keytab(refused(operation, &error.to_string()), path))?;

        let keytab = format!("FILE:{}", path.display());
        Self::acquire(principal, ACCEPT, &[("keytab", &keytab)], operation)
            .map_err(|error| with_keytab(error, path))
    }

    /// Returns a credential whose `user` is still empty.
    fn acquire(
        principal: Option<&str>,
        usage: c_int,
        store: &[(&str, &str)],
        operation: &'static str,
    ) -> Result<Self, GssError> {
        let library = Library::get()?;
        let name = principal.map(|name| library.import_name(name, KERBEROS_NAME)).transpose()?;

        let c_strings: Vec<(CString, CString)> = store
            .iter()
            .map(|(key, value)| Ok((c_string(key)?, c_string(value)?)))
            .collect::<Result<_, GssError>>()?;
        let mut elements: Vec<KeyValue> = c_strings
            .iter()
            .map(|(key, value)| KeyValue { key: key.as_ptr(), value: value.as_ptr() })
            .collect();
        let count = OmUint32::try_from(elements.len()).unwrap_or(0);
        let key_values = KeyValues { count, elements: elements.as_mut_ptr() };
        let raw_store = if count == 0 { null() } else { &raw const key_values };

        let mut mechanism = oid(KERBEROS);
        let mut mechanisms = OidSet { count: 1, elements: &raw mut mechanism };
        let mut raw = null_mut();
        let mut minor = 0;
        let raw_name = name.as_ref().map_or(null_mut(), |name| name.raw);

        // SAFETY: every pointer is either null where the API allows it, or points to a local that outlives the call.
        // The library copies whatever it retains.
        let status = unsafe {
            (library.0.acquire_cred_from)(
                &raw mut minor,
                raw_name,
                INDEFINITE,
                &raw mut mechanisms,
                usage,
                raw_store,
                &raw mut raw,
                null_mut(),
                null_mut(),
            )
        };

        library.check_status(status, minor, operation)?;
        Ok(Self { raw, user: String::new() })
    }

    /// Fills in the principal name. Returns `None` if the ticket has expired.
    fn with_user(mut self) -> Result<Option<Self>, GssError> {
        let library = Library::get()?;
        let mut name = Name { raw: null_mut() };
        let mut minor = 0;

        // SAFETY: the library created the credential; unused outputs are null.
        let status = unsafe {
            (library.0.inquire_cred)(
                &raw mut minor,
                self.raw,
                &raw mut name.raw,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };
        if status & ROUTINE_ERROR_MASK == CREDENTIALS_EXPIRED {
            return Ok(None);
        }
        library.check_status(status, minor, OBTAIN_TICKET)?;

        self.user = library.principal_name(&name)?;
        Ok(Some(self))
    }

    /// The credential's principal name, including the realm.
    pub fn user(&self) -> &str {
        &self.user
    }
}

impl Drop for GssCredential {
    fn drop(&mut self) {
        if let Ok(library) = Library::get() {
            let mut minor = 0;
            // SAFETY: the library created the handle, and it is not used again.
            unsafe { (library.0.release_cred)(&raw mut minor, &raw mut self.raw) };
        }
    }
}

fn refused(doing: &'static str, reason: &str) -> GssError {
    GssError::Refused { doing, reason: reason.to_owned() }
}

fn with_keytab(error: GssError, path: &Path) -> GssError {
    match error {
        GssError::Refused { doing, reason } => {
            GssError::Refused { doing, reason: format!("{reason} (keytab {})", path.display()) }
        }
        GssError::Unavailable(_) => error,
    }
}

fn c_string(text: &str) -> Result<CString, GssError> {
    CString::new(text).map_err(|_| refused("read its configuration", "a path contains a NUL byte"))
}
