//! Reads `krb5.conf` through the library, which knows the file's location, syntax and includes.

use std::ffi::{CStr, CString};
use std::ptr::{null, null_mut};

use super::library::{Handle, ProfileFunctions};

/// The parsed Kerberos configuration.
pub(super) struct Profile {
    functions: &'static ProfileFunctions,
    raw: Handle,
}

impl Profile {
    /// Returns `None` if the library cannot read its configuration.
    pub(super) fn load(functions: &'static ProfileFunctions) -> Option<Self> {
        let mut context = null_mut();
        // SAFETY: the output outlives the call.
        if unsafe { (functions.init_context)(&raw mut context) } != 0 {
            return None;
        }

        let mut raw = null_mut();
        // SAFETY: the library created the context, and the output outlives the call.
        let status = unsafe { (functions.get_profile)(context, &raw mut raw) };
        // SAFETY: the context is not used again. The profile is a copy that does not depend on it.
        unsafe { (functions.free_context)(context) };

        (status == 0).then(|| Self { functions, raw })
    }

    /// The first value of `key` in a section such as `libdefaults`.
    pub(super) fn get(&self, section: &CStr, key: &str) -> Option<String> {
        let key = CString::new(key).ok()?;
        let mut value = null_mut();
        // SAFETY: the library created the profile, and both names are NUL-terminated. The third name and the default
        // may be null.
        let status = unsafe {
            (self.functions.get_string)(
                self.raw,
                section.as_ptr(),
                key.as_ptr(),
                null(),
                null(),
                &raw mut value,
            )
        };
        if status != 0 || value.is_null() {
            return None;
        }

        // SAFETY: the library returned a NUL-terminated string, which stays valid until it is released below.
        let text = unsafe { CStr::from_ptr(value) }.to_string_lossy().into_owned();
        // SAFETY: the library allocated the string, and it is not used again.
        unsafe { (self.functions.release_string)(value) };
        Some(text)
    }
}

impl Drop for Profile {
    fn drop(&mut self) {
        // SAFETY: the library created the handle, and it is not used again.
        unsafe { (self.functions.release)(self.raw) };
    }
}
