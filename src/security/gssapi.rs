//! The system's Kerberos library (MIT's `libgssapi_krb5`). It is loaded only if the configuration needs it, so the
//! program also runs without it.
//!
//! Its functions read files, contact other machines, and may block. Call them on helper threads.
//!
//! Source: RFC 2744, `gssapi/gssapi.h`, `gssapi/gssapi_ext.h` and `gssapi/gssapi_krb5.h`.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString, OsStr, c_char, c_int, c_long, c_void};
use std::path::Path;
use std::ptr::{null, null_mut};
use std::sync::Arc;
use std::time::Duration;

use ringkeeper_core::auth::gssapi;
use ringkeeper_core::auth::kerberos::{Cache, Keytab, Tickets};

use crate::krb5_conf;

const FILE: &CStr = c"libgssapi_krb5.so.2";

/// `gss_buffer_desc`.
#[repr(C)]
struct Buffer {
    length: usize,
    value: *mut c_void,
}

/// `gss_OID_desc`.
#[repr(C)]
struct Oid {
    length: u32,
    elements: *const c_void,
}

/// `gss_key_value_element_desc`.
#[repr(C)]
struct Entry {
    key: *const c_char,
    value: *const c_char,
}

/// `gss_key_value_set_desc`.
#[repr(C)]
struct Store {
    count: u32,
    entries: *const Entry,
}

/// `GSS_C_NT_HOSTBASED_SERVICE`: 1.2.840.113554.1.2.1.4.
const HOST_BASED_SERVICE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";
/// `GSS_KRB5_NT_PRINCIPAL_NAME`: 1.2.840.113554.1.2.2.1.
const PRINCIPAL: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
/// `gss_mech_krb5`: 1.2.840.113554.1.2.2.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";

const CONTINUE_NEEDED: u32 = 1;
/// `gss_cred_usage_t`.
const INITIATE: c_int = 1;
const ACCEPT: c_int = 2;

/// A context, a name, a credential or an OID. Only the library knows its content.
type Handle = *mut c_void;

type Initiate = unsafe extern "C" fn(
    minor: *mut u32,
    credential: Handle,
    context: *mut Handle,
    target: Handle,
    mechanism: *const Oid,
    flags: u32,
    seconds: u32,
    bindings: Handle,
    input: *const Buffer,
    actual: *mut Handle,
    output: *mut Buffer,
    granted: *mut u32,
    left: *mut u32,
) -> u32;
type Accept = unsafe extern "C" fn(
    minor: *mut u32,
    context: *mut Handle,
    credential: Handle,
    input: *const Buffer,
    bindings: Handle,
    source: *mut Handle,
    mechanism: *mut Handle,
    output: *mut Buffer,
    flags: *mut u32,
    seconds: *mut u32,
    delegated: *mut Handle,
) -> u32;
type ImportName = unsafe extern "C" fn(*mut u32, text: *const Buffer, kind: *const Oid, name: *mut Handle) -> u32;
type AcquireCredential = unsafe extern "C" fn(
    minor: *mut u32,
    name: Handle,
    seconds: u32,
    mechanisms: Handle,
    usage: c_int,
    store: *const Store,
    credential: *mut Handle,
    actual: *mut Handle,
    left: *mut u32,
) -> u32;
type InquireContext = unsafe extern "C" fn(
    minor: *mut u32,
    context: Handle,
    source: *mut Handle,
    target: *mut Handle,
    left: *mut u32,
    mechanism: *mut Handle,
    flags: *mut u32,
    is_local: *mut c_int,
    is_open: *mut c_int,
) -> u32;
type ReleaseCredential = unsafe extern "C" fn(*mut u32, *mut Handle) -> u32;
type DisplayName = unsafe extern "C" fn(*mut u32, name: Handle, text: *mut Buffer, kind: *mut Handle) -> u32;
type Wrap =
    unsafe extern "C" fn(*mut u32, Handle, secret: c_int, qop: u32, *const Buffer, *mut c_int, *mut Buffer) -> u32;
type Unwrap = unsafe extern "C" fn(*mut u32, Handle, *const Buffer, *mut Buffer, *mut c_int, *mut u32) -> u32;
type DisplayStatus =
    unsafe extern "C" fn(*mut u32, status: u32, kind: c_int, Handle, more: *mut u32, *mut Buffer) -> u32;
type ReleaseBuffer = unsafe extern "C" fn(*mut u32, *mut Buffer) -> u32;
type ReleaseName = unsafe extern "C" fn(*mut u32, *mut Handle) -> u32;
type DeleteContext = unsafe extern "C" fn(*mut u32, *mut Handle, *mut Buffer) -> u32;

/// Makes the library read this file instead of `/etc/krb5.conf`, unless the environment names one. Call it at the start
/// of a program: asserts that there is only one thread, besides those of the allocator.
pub fn read_settings_from(file: &str) {
    if std::env::var_os("KRB5_CONFIG").is_none() {
        set_variable("KRB5_CONFIG", file.as_ref());
    }
}

/// Moves the replay cache to `fallback` if its usual directory is not writable, because each login would fail. Call it
/// like [`read_settings_from`].
pub fn ensure_replay_cache(fallback: &Path) {
    let usual = ["KRB5RCACHEDIR", "TMPDIR"].into_iter().find_map(std::env::var_os).unwrap_or("/var/tmp".into());
    // SAFETY: the path ends in a zero byte, and lives until it returns.
    let is_writable = |dir: CString| unsafe { libc::access(dir.as_ptr(), libc::W_OK | libc::X_OK) } == 0;
    if !CString::new(usual.into_encoded_bytes()).is_ok_and(is_writable) {
        set_variable("KRB5RCACHEDIR", fallback.as_ref());
    }
}

fn set_variable(name: &str, value: &OsStr) {
    let threads = || {
        let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
        let names = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
        names.filter(|name| !name.starts_with("jemalloc")).count()
    };
    // A new thread of the allocator has no name of its own yet.
    let is_alone = (0..1000).any(|_| {
        std::thread::sleep(Duration::from_millis(1));
        threads() <= 1
    });
    assert!(is_alone, "other threads may read the environment");
    // SAFETY: no other thread reads the environment meanwhile, because there is none.
    unsafe { std::env::set_var(name, value) };
}

/// Has the library read `krb5.conf`. Its other functions would report an error there as a missing key or ticket.
///
/// SAFETY: the caller promises that `loaded` is the handle of MIT's library.
unsafe fn check_settings(loaded: *mut c_void) -> Result<(), String> {
    type InitContext = unsafe extern "C" fn(*mut Handle) -> i32;
    type FreeContext = unsafe extern "C" fn(Handle);
    type ErrorMessage = unsafe extern "C" fn(c_long) -> *const c_char;
    // SAFETY: the functions have these types in `krb5.h` and `com_err.h`.
    let (init, free, message): (InitContext, FreeContext, ErrorMessage) = unsafe {
        (
            symbol(loaded, c"krb5_init_context")?,
            symbol(loaded, c"krb5_free_context")?,
            symbol(loaded, c"error_message")?,
        )
    };
    let mut context = null_mut();
    // SAFETY: the variable lives until it returns.
    let code = unsafe { init(&mut context) };
    if code == 0 {
        // SAFETY: the context is the library's own, and is not used after this.
        unsafe { free(context) };
        return Ok(());
    }
    // SAFETY: each code has a text that ends in a zero byte, and is valid until this thread's next call.
    let why = unsafe { CStr::from_ptr(message(code.into())) }.to_string_lossy().into_owned();
    let files = std::env::var("KRB5_CONFIG").unwrap_or("/etc/krb5.conf".to_owned());
    let suspects: Vec<String> = files.split(':').flat_map(|file| krb5_conf::suspect_lines(file.as_ref())).collect();
    let remedy = match suspects.is_empty() {
        true => "Change it so that kinit accepts it".to_owned(),
        false => format!("Remove the comment or the single quotes in {}", suspects.join(", ")),
    };
    Err(format!("MIT's Kerberos library, which is stricter than Java, cannot read {files}: {why}. {remedy}"))
}

/// The loaded library. It is never unloaded.
pub struct Library {
    initiate: Initiate,
    accept: Accept,
    import_name: ImportName,
    acquire: AcquireCredential,
    inquire: InquireContext,
    display_name: DisplayName,
    wrap: Wrap,
    unwrap: Unwrap,
    display_status: DisplayStatus,
    release_buffer: ReleaseBuffer,
    release_name: ReleaseName,
    release_credential: ReleaseCredential,
    delete_context: DeleteContext,
}

impl Library {
    pub fn load() -> Result<Arc<Library>, String> {
        // SAFETY: the name ends in a zero byte. Code that runs while the library is loaded touches no data of this
        // program.
        let loaded = unsafe { libc::dlopen(FILE.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) };
        if loaded.is_null() {
            let file = FILE.to_string_lossy();
            return Err(format!(
                "{file} is not there: install MIT Kerberos (libgssapi-krb5-2 on Debian, krb5-libs on Fedora)"
            ));
        }
        // SAFETY: each name is that of a function of the type, by the headers of version 1.11 on.
        let library = unsafe {
            Library {
                initiate: symbol(loaded, c"gss_init_sec_context")?,
                accept: symbol(loaded, c"gss_accept_sec_context")?,
                import_name: symbol(loaded, c"gss_import_name")?,
                acquire: symbol(loaded, c"gss_acquire_cred_from")?,
                inquire: symbol(loaded, c"gss_inquire_context")?,
                display_name: symbol(loaded, c"gss_display_name")?,
                wrap: symbol(loaded, c"gss_wrap")?,
                unwrap: symbol(loaded, c"gss_unwrap")?,
                display_status: symbol(loaded, c"gss_display_status")?,
                release_buffer: symbol(loaded, c"gss_release_buffer")?,
                release_name: symbol(loaded, c"gss_release_name")?,
                release_credential: symbol(loaded, c"gss_release_cred")?,
                delete_context: symbol(loaded, c"gss_delete_sec_context")?,
            }
        };
        // SAFETY: it is the library that was loaded above.
        unsafe { check_settings(loaded) }?;
        Ok(Arc::new(library))
    }

    /// The keys that verify tickets for the service of this process, under each host name in the file.
    pub fn keys(self: &Arc<Library>, keytab: &Keytab) -> Result<Arc<Credential>, String> {
        let Keytab { file, service, .. } = keytab;
        let name = self.name(service, HOST_BASED_SERVICE)?;
        let acquired = self.acquire(Some(&name), ACCEPT, &[(c"keytab", file)]);
        acquired.map(Arc::new).map_err(|why| format!("{file} has no key for {service}/<host>: {why}"))
    }

    /// The tickets of this process. Requests a new one if there is none, or if half of its lifetime is over.
    pub fn tickets(self: &Arc<Library>, tickets: &Tickets) -> Result<Credential, String> {
        let Tickets { principal, keytab, cache } = tickets;
        let name = principal.as_ref().map(|principal| self.name(principal, PRINCIPAL)).transpose()?;
        let mut store = Vec::new();
        let cache = match cache {
            Cache::Default => None,
            Cache::File(file) => Some(file.clone()),
            Cache::Own => Some(format!("MEMORY:ringkeeper-{}", principal.as_deref().unwrap_or_default())),
        };
        store.extend(cache.as_ref().map(|cache| (c"ccache", cache)));
        store.extend(keytab.as_ref().map(|keytab| (c"client_keytab", keytab)));
        self.acquire(name.as_ref(), INITIATE, &store).map_err(|why| format!("there is no ticket to log in with: {why}"))
    }

    fn acquire(
        self: &Arc<Library>,
        name: Option<&Name>,
        usage: c_int,
        store: &[(&CStr, &String)],
    ) -> Result<Credential, String> {
        let texts = store.iter().map(|(_, value)| CString::new(value.as_str())).collect::<Result<Vec<_>, _>>();
        let texts = texts.map_err(|error| error.to_string())?;
        let entries: Vec<Entry> = store
            .iter()
            .zip(&texts)
            .map(|((key, _), value)| Entry { key: key.as_ptr(), value: value.as_ptr() })
            .collect();
        let store = Store { count: entries.len() as u32, entries: entries.as_ptr() };
        // The library refuses an empty store.
        let store = if entries.is_empty() { null() } else { &raw const store };
        let mut minor = 0;
        let mut credential = null_mut();
        let mut left_s = 0;
        let name = name.map_or(null_mut(), |name| name.handle);
        // SAFETY: all pointers are to variables that live until it returns, and texts end in a zero byte. The name is
        // the library's own; null stands for what we do not ask for.
        let status = unsafe {
            (self.acquire)(&mut minor, name, 0, null_mut(), usage, store, &mut credential, null_mut(), &mut left_s)
        };
        self.check(status, minor)?;
        let credential = Credential { library: Arc::clone(self), handle: credential };
        if usage == INITIATE && left_s == 0 { Err("the ticket has expired".to_owned()) } else { Ok(credential) }
    }

    fn name(self: &Arc<Library>, text: &str, kind: &'static [u8]) -> Result<Name, String> {
        let mut minor = 0;
        let mut name = null_mut();
        // SAFETY: all pointers are to variables that live until it returns.
        let status = unsafe { (self.import_name)(&mut minor, &Buffer::of(text.as_bytes()), &Oid::of(kind), &mut name) };
        self.check(status, minor)?;
        Ok(Name { library: Arc::clone(self), handle: name })
    }

    /// Returns the result, or the library's error message.
    fn check(&self, status: u32, minor: u32) -> Result<u32, String> {
        const ERRORS: u32 = 0xffff_0000;
        const OF_THE_CALL: c_int = 1;
        const OF_KERBEROS: c_int = 2;
        if status & ERRORS == 0 {
            return Ok(status);
        }
        let text = |status, kind| {
            let mut ignored = 0;
            let mut more = 0;
            let mut text = Buffer::EMPTY;
            // SAFETY: all pointers are to variables that live until it returns; no mechanism is named.
            unsafe { (self.display_status)(&mut ignored, status, kind, null_mut(), &mut more, &mut text) };
            String::from_utf8_lossy(&self.take(text)).into_owned()
        };
        Err(format!("{}: {}", text(status, OF_THE_CALL), text(minor, OF_KERBEROS)))
    }

    /// Copies the bytes of a buffer that the library has filled, and releases the buffer.
    fn take(&self, mut buffer: Buffer) -> Vec<u8> {
        let bytes = if buffer.value.is_null() {
            Vec::new()
        } else {
            // SAFETY: the library has allocated this many bytes there, and they stay until they are released below.
            unsafe { std::slice::from_raw_parts(buffer.value.cast::<u8>(), buffer.length) }.to_vec()
        };
        // SAFETY: the buffer is empty or the library's own, and is not used after this.
        unsafe { (self.release_buffer)(&mut 0, &mut buffer) };
        bytes
    }
}

impl Buffer {
    const EMPTY: Buffer = Buffer { length: 0, value: null_mut() };

    /// A buffer for functions that only read it.
    fn of(bytes: &[u8]) -> Buffer {
        Buffer { length: bytes.len(), value: bytes.as_ptr().cast_mut().cast() }
    }
}

impl Oid {
    const fn of(elements: &'static [u8]) -> Oid {
        Oid { length: elements.len() as u32, elements: elements.as_ptr().cast() }
    }
}

/// SAFETY: the caller promises that the library's function of this name has the type `F`, a pointer to a function.
unsafe fn symbol<F: Copy>(library: *mut c_void, name: &CStr) -> Result<F, String> {
    // SAFETY: the handle is that of a loaded library, and the name ends in a zero byte.
    let address = unsafe { libc::dlsym(library, name.as_ptr()) };
    if address.is_null() {
        return Err(format!("{} has no {}: MIT Kerberos is needed", FILE.to_string_lossy(), name.to_string_lossy()));
    }
    assert_eq!(size_of::<F>(), size_of::<*mut c_void>());
    // SAFETY: an address of a function that is not null is a value of `F`, as the caller promises, and has its size.
    Ok(unsafe { std::mem::transmute_copy(&address) })
}

/// A name in the library's form.
struct Name {
    library: Arc<Library>,
    handle: Handle,
}

impl Name {
    fn text(&self) -> Result<String, String> {
        let mut minor = 0;
        let mut text = Buffer::EMPTY;
        // SAFETY: the name is the library's own; the others live until it returns.
        let status = unsafe { (self.library.display_name)(&mut minor, self.handle, &mut text, null_mut()) };
        let text = self.library.take(text);
        self.library.check(status, minor)?;
        String::from_utf8(text).map_err(|_| "the name in the ticket is not UTF-8".to_owned())
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // SAFETY: the name is null or the library's own, and is not used after this.
        unsafe { (self.library.release_name)(&mut 0, &mut self.handle) };
    }
}

/// Keys or tickets of this process.
pub struct Credential {
    library: Arc<Library>,
    handle: Handle,
}

// SAFETY: the functions may be called by any thread, and a credential is never changed and has a lock of the library's
// own.
unsafe impl Send for Credential {}
// SAFETY: as above.
unsafe impl Sync for Credential {}

impl Drop for Credential {
    fn drop(&mut self) {
        // SAFETY: the credential is the library's own, and is not used after this.
        unsafe { (self.library.release_credential)(&mut 0, &mut self.handle) };
    }
}

/// One end of a login.
pub struct Context {
    library: Arc<Library>,
    end: End,
    handle: Handle,
}

enum End {
    /// Verifies tickets with these keys.
    Accepting(Arc<Credential>),
    /// Sends a ticket for this service.
    Initiating(Tickets, Target),
}

/// The service to request a ticket for.
pub enum Target {
    /// `service/host@REALM`.
    Principal(String),
    /// `service@host`: `krb5.conf` determines the realm, and whether the name server is asked for the canonical host
    /// name.
    OnHost(String),
}

// SAFETY: the library lets one thread after the other use a context; `&mut self` and the one owner see to it that no
// two do at the same time.
unsafe impl Send for Context {}

impl Context {
    /// The accepting end of a login.
    pub fn accept(keys: &Arc<Credential>) -> Context {
        Context { library: Arc::clone(&keys.library), end: End::Accepting(Arc::clone(keys)), handle: null_mut() }
    }

    /// The connecting end of a login.
    pub fn initiate(library: &Arc<Library>, tickets: Tickets, target: Target) -> Context {
        Context { library: Arc::clone(library), end: End::Initiating(tickets, target), handle: null_mut() }
    }

    /// Handles a token of the connecting end. Returns whether the context is complete, and the token to send.
    fn accept_token(&mut self, keys: Handle, token: &[u8]) -> Result<(bool, Vec<u8>), String> {
        let mut minor = 0;
        let mut output = Buffer::EMPTY;
        // SAFETY: all pointers are to variables that live until it returns. The context is null or the library's own,
        // and so are the keys; null stands for what we do not ask for.
        let status = unsafe {
            (self.library.accept)(
                &mut minor,
                &mut self.handle,
                keys,
                &Buffer::of(token),
                null_mut(),
                null_mut(),
                null_mut(),
                &mut output,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };
        let output = self.library.take(output);
        self.library.check(status, minor).map(|status| (status != CONTINUE_NEEDED, output))
    }

    /// Handles a token of the accepting end. Returns the same as `accept_token`.
    fn initiate_token(&mut self, tickets: &Credential, target: &Name, token: &[u8]) -> Result<(bool, Vec<u8>), String> {
        /// Requests sealed messages.
        const INTEGRITY: u32 = 32;
        let mut minor = 0;
        let mut output = Buffer::EMPTY;
        // SAFETY: as for `accept_token`.
        let status = unsafe {
            (self.library.initiate)(
                &mut minor,
                tickets.handle,
                &mut self.handle,
                target.handle,
                &Oid::of(KERBEROS),
                INTEGRITY,
                0,
                null_mut(),
                &Buffer::of(token),
                null_mut(),
                &mut output,
                null_mut(),
                null_mut(),
            )
        };
        let output = self.library.take(output);
        self.library.check(status, minor).map(|status| (status != CONTINUE_NEEDED, output))
    }

    /// The principal of the client's ticket. The context must be complete.
    fn client(&self) -> Result<String, String> {
        let mut minor = 0;
        let mut client = null_mut();
        // SAFETY: the context is complete, and so the library's own; null stands for what we do not ask for.
        let status = unsafe {
            (self.library.inquire)(
                &mut minor,
                self.handle,
                &mut client,
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };
        self.library.check(status, minor)?;
        Name { library: Arc::clone(&self.library), handle: client }.text()
    }
}

impl gssapi::Library for Context {
    fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        let (is_complete, output) = match &self.end {
            End::Accepting(keys) => self.accept_token(Arc::clone(keys).handle, token)?,
            End::Initiating(tickets, target) => {
                let target = match target {
                    Target::Principal(name) => self.library.name(name, PRINCIPAL)?,
                    Target::OnHost(name) => self.library.name(name, HOST_BASED_SERVICE)?,
                };
                let tickets = self.library.tickets(tickets)?;
                self.initiate_token(&tickets, &target, token)?
            }
        };
        Ok((output, is_complete.then(|| self.client()).transpose()?))
    }

    fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        const READABLE: c_int = 0;
        let mut minor = 0;
        let mut output = Buffer::EMPTY;
        // SAFETY: the context is complete, because this follows the ticket; all else lives until it returns.
        let status = unsafe {
            (self.library.wrap)(&mut minor, self.handle, READABLE, 0, &Buffer::of(message), null_mut(), &mut output)
        };
        let output = self.library.take(output);
        self.library.check(status, minor).map(|_| output)
    }

    fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        let mut minor = 0;
        let mut output = Buffer::EMPTY;
        // SAFETY: as for `seal`.
        let status = unsafe {
            (self.library.unwrap)(&mut minor, self.handle, &Buffer::of(message), &mut output, null_mut(), null_mut())
        };
        let output = self.library.take(output);
        self.library.check(status, minor).map(|_| output)
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        if !self.handle.is_null() {
            // SAFETY: the context is the library's own, and is not used after this.
            unsafe { (self.library.delete_context)(&mut 0, &mut self.handle, null::<Buffer>().cast_mut()) };
        }
    }
}
