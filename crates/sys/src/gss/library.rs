//! Bindings to the GSS-API functions (RFC 2744) of the system's Kerberos library, which is loaded on first use.

use std::ffi::{CStr, c_char, c_int, c_long, c_void};
use std::sync::OnceLock;

/// `OM_uint32`: status codes, flags and other integers.
pub(super) type OmUint32 = u32;
/// An opaque pointer owned by the library.
pub(super) type Handle = *mut c_void;

/// `gss_buffer_desc`.
#[repr(C)]
pub(super) struct Buffer {
    pub(super) length: usize,
    pub(super) value: *mut c_void,
}

/// `gss_OID_desc`.
#[repr(C)]
pub(super) struct Oid {
    pub(super) length: OmUint32,
    pub(super) elements: *mut c_void,
}

/// `gss_OID_set_desc`.
#[repr(C)]
pub(super) struct OidSet {
    pub(super) count: usize,
    pub(super) elements: *mut Oid,
}

/// `gss_key_value_element_desc`, an MIT Kerberos extension.
#[repr(C)]
pub(super) struct KeyValue {
    pub(super) key: *const c_char,
    pub(super) value: *const c_char,
}

/// `gss_key_value_set_desc`.
#[repr(C)]
pub(super) struct KeyValues {
    pub(super) count: OmUint32,
    pub(super) elements: *mut KeyValue,
}

/// `krb5_data`.
#[repr(C)]
pub(super) struct Data {
    pub(super) magic: i32,
    pub(super) length: u32,
    pub(super) data: *const u8,
}

/// `krb5_principal_data`.
#[repr(C)]
pub(super) struct Principal {
    pub(super) magic: i32,
    pub(super) realm: Data,
    pub(super) components: *const Data,
    pub(super) count: i32,
    pub(super) name_type: i32,
}

macro_rules! profile_functions {
    ($($name:ident: $symbol:literal $signature:ty;)*) => {
        /// The functions of `libkrb5` that read `krb5.conf`. The GSS-API library depends on it, so `dlsym` finds them.
        pub(super) struct ProfileFunctions {
            $(pub(super) $name: $signature,)*
        }

        impl ProfileFunctions {
            fn resolve_symbols(library: Handle) -> Result<Self, String> {
                Ok(Self {
                    $($name: {
                        let found = find_symbol(library, $symbol)?;
                        // SAFETY: the symbol is the function with this name, and the signature matches krb5.h and
                        // profile.h. Function pointers and data pointers have the same size.
                        unsafe { std::mem::transmute::<Handle, $signature>(found) }
                    },)*
                })
            }
        }
    };
}

profile_functions! {
    init_context: c"krb5_init_context" unsafe extern "C" fn(*mut Handle) -> i32;
    free_context: c"krb5_free_context" unsafe extern "C" fn(Handle);
    get_profile: c"krb5_get_profile" unsafe extern "C" fn(Handle, *mut Handle) -> i32;
    get_string: c"profile_get_string" unsafe extern "C" fn(
        Handle, *const c_char, *const c_char, *const c_char, *const c_char, *mut *mut c_char,
    ) -> c_long;
    release_string: c"profile_release_string" unsafe extern "C" fn(*mut c_char);
    release: c"profile_release" unsafe extern "C" fn(Handle);
}

macro_rules! functions {
    ($($name:ident: $symbol:literal ($($argument:ty),* $(,)?);)*) => {
        /// The functions that Ottla uses, named without the `gss_` prefix.
        pub(super) struct GssFunctions {
            pub(super) profile: ProfileFunctions,
            $(pub(super) $name: unsafe extern "C" fn(*mut OmUint32, $($argument),*) -> OmUint32,)*
        }

        impl GssFunctions {
            fn resolve_symbols(library: Handle) -> Result<Self, String> {
                Ok(Self {
                    profile: ProfileFunctions::resolve_symbols(library)?,
                    $($name: {
                        let found = find_symbol(library, $symbol)?;
                        // SAFETY: the symbol is the function with this name, and the signature matches gssapi.h and
                        // gssapi_ext.h. Function pointers and data pointers have the same size.
                        unsafe {
                            std::mem::transmute::<
                                Handle,
                                unsafe extern "C" fn(*mut OmUint32, $($argument),*) -> OmUint32,
                            >(found)
                        }
                    },)*
                })
            }
        }
    };
}

functions! {
    import_name: c"gss_import_name" (*mut Buffer, *mut Oid, *mut Handle);
    canonicalize_name: c"gss_canonicalize_name" (Handle, *mut Oid, *mut Handle);
    display_name: c"gss_display_name" (Handle, *mut Buffer, *mut *mut Oid);
    release_name: c"gss_release_name" (*mut Handle);
    acquire_cred_from: c"gss_acquire_cred_from" (
        Handle, OmUint32, *mut OidSet, c_int, *const KeyValues, *mut Handle, *mut *mut OidSet, *mut OmUint32,
    );
    inquire_cred: c"gss_inquire_cred" (Handle, *mut Handle, *mut OmUint32, *mut c_int, *mut *mut OidSet);
    release_cred: c"gss_release_cred" (*mut Handle);
    accept_sec_context: c"gss_accept_sec_context" (
        *mut Handle, Handle, *mut Buffer, Handle, *mut Handle, *mut *mut Oid, *mut Buffer, *mut OmUint32,
        *mut OmUint32, *mut Handle,
    );
    init_sec_context: c"gss_init_sec_context" (
        Handle, *mut Handle, Handle, *mut Oid, OmUint32, OmUint32, Handle, *mut Buffer, *mut *mut Oid,
        *mut Buffer, *mut OmUint32, *mut OmUint32,
    );
    delete_sec_context: c"gss_delete_sec_context" (*mut Handle, *mut Buffer);
    wrap: c"gss_wrap" (Handle, c_int, OmUint32, *mut Buffer, *mut c_int, *mut Buffer);
    unwrap: c"gss_unwrap" (Handle, *mut Buffer, *mut Buffer, *mut c_int, *mut OmUint32);
    release_buffer: c"gss_release_buffer" (*mut Buffer);
    display_status: c"gss_display_status" (OmUint32, c_int, *mut Oid, *mut OmUint32, *mut Buffer);
}

/// The library's functions, or the reason why loading failed.
pub(super) fn functions() -> Result<&'static GssFunctions, &'static str> {
    static FUNCTIONS: OnceLock<Result<GssFunctions, String>> = OnceLock::new();
    FUNCTIONS
        .get_or_init(|| open().and_then(GssFunctions::resolve_symbols))
        .as_ref()
        .map_err(String::as_str)
}

#[cfg(target_os = "linux")]
fn open() -> Result<Handle, String> {
    // SAFETY: the name is NUL-terminated. The library's initialization runs as in any program linked against it, and
    // the library is never closed.
    let library = unsafe { libc::dlopen(c"libgssapi_krb5.so.2".as_ptr(), libc::RTLD_NOW) };
    if library.is_null() { Err(last_error()) } else { Ok(library) }
}

#[cfg(target_os = "linux")]
fn find_symbol(library: Handle, name: &CStr) -> Result<Handle, String> {
    // SAFETY: the library is open, and the name is NUL-terminated.
    let found = unsafe { libc::dlsym(library, name.as_ptr()) };
    if found.is_null() { Err(last_error()) } else { Ok(found) }
}

#[cfg(target_os = "linux")]
fn last_error() -> String {
    // SAFETY: the message is thread-local, and stays valid until this thread's next `dl*` call.
    let text = unsafe { libc::dlerror() };
    if text.is_null() {
        return "failed to open the library".to_owned();
    }
    // SAFETY: the pointer is not null, and the string is NUL-terminated.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}

#[cfg(not(target_os = "linux"))]
fn open() -> Result<Handle, String> {
    Err("this build supports Kerberos only on Linux".to_owned())
}

#[cfg(not(target_os = "linux"))]
fn find_symbol(_: Handle, name: &CStr) -> Result<Handle, String> {
    Err(format!("symbol {name:?} not found"))
}
