// SPDX-License-Identifier: Apache-2.0
// SPDX-FileCopyrightText: The licraft maintainers

//! Client for the licraft floating-license server: checks out seats and keeps them renewed.

use std::ffi::{c_char, CString};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fmt, path::Path, ptr::null};

/// Pass this as the vendor key to skip license verification. Any server, even `licraft demo`, can
/// then unlock the application.
pub const TRUST_ANY_SERVER: &str = "trust any server";

/// Checks out one seat of a feature, without queuing. `key` is the contents of vendor.pub.
pub fn checkout(feature: &str, key: &str) -> Result<Seat, Error> {
    Options::default().checkout(feature, key)
}

/// Returns this machine's ID, which the vendor needs to issue a node-locked license.
pub fn machine_id() -> String {
    let mut id = [0; MACHINE_ID_SIZE];
    unsafe { licraft_machine_id(id.as_mut_ptr(), id.len() as i32) };
    string(&id)
}

/// Optional arguments for a checkout, borrowed from the caller. [`Request`] has more, and can move
/// to another thread.
pub struct Options<'a> {
    /// The number of seats per feature.
    pub count: i32,
    /// How long to wait for free seats or a reachable server.
    pub wait: Duration,
    /// The application's version.
    pub version: Option<&'a str>,
    /// Client settings: servers, token, license, ca_file, proxy, grace, app, user, host, project, display.
    pub settings: &'a [(&'a str, &'a str)],
    /// Called whenever the queue position changes.
    pub on_queued: &'a dyn Fn(i32),
}

impl Default for Options<'_> {
    fn default() -> Self {
        Options { count: 1, wait: Duration::ZERO, version: None, settings: &[], on_queued: &|_| () }
    }
}

impl Options<'_> {
    /// Checks out seats of one feature, or of several ("cad,sim=2").
    pub fn checkout(&self, feature: &str, key: &str) -> Result<Seat, Error> {
        let mut request = Request::new(feature, key).count(self.count).wait(self.wait);
        request.version = self.version.map(Into::into);
        self.settings.iter().fold(request, |request, (name, value)| request.set(name, value)).acquire(self.on_queued)
    }
}

/// A builder for a checkout or for offline seats. It owns its arguments, and is `Send` and `Sync`.
#[derive(Clone)]
#[must_use = "a request does nothing until you call `checkout`, `take_offline` or `return_offline`"]
pub struct Request {
    feature: String,
    alternatives: Vec<String>,
    count: i32,
    wait: Duration,
    version: Option<String>,
    settings: Vec<(String, String)>,
    license_options: Vec<(String, String)>,
    on_queued: Arc<dyn Fn(i32) + Send + Sync>,
    canceled: Arc<AtomicBool>,
}

impl Request {
    /// Requests one feature, or several ("cad,sim=2"). `key` is the contents of vendor.pub.
    pub fn new(feature: &str, key: &str) -> Self {
        Request {
            feature: feature.into(),
            alternatives: Vec::new(),
            count: 1,
            wait: Duration::ZERO,
            version: None,
            settings: Vec::from_iter((key != TRUST_ANY_SERVER).then(|| ("vendor_key".into(), key.into()))),
            license_options: Vec::new(),
            on_queued: Arc::new(|_| ()),
            canceled: Arc::default(),
        }
    }

    /// Further features that `checkout` accepts, in order of preference. See [`Seat::feature`].
    pub fn alternatives(self, features: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Request { alternatives: features.into_iter().map(|name| name.as_ref().into()).collect(), ..self }
    }

    /// The number of seats per feature. The default is 1.
    pub fn count(self, count: i32) -> Self {
        Request { count, ..self }
    }

    /// How long to wait for free seats or a reachable server. The default is not to wait.
    pub fn wait(self, wait: Duration) -> Self {
        Request { wait, ..self }
    }

    /// The application's version.
    pub fn version(self, version: &str) -> Self {
        Request { version: Some(version.into()), ..self }
    }

    /// Sets a client setting: servers, token, ca_file, proxy, grace, app, user, host, project,
    /// display, or license (a node-locked or trial license, as text or a path).
    pub fn set(mut self, name: &str, value: &str) -> Self {
        self.settings.push((name.into(), value.into()));
        self
    }

    /// Accepts only seats whose license code has this option, such as "edition" with the value "pro".
    pub fn license_option(mut self, name: &str, value: &str) -> Self {
        self.license_options.push((name.into(), value.into()));
        self
    }

    /// Calls `on_queued` whenever the queue position changes.
    pub fn on_queued(self, on_queued: impl Fn(i32) + Send + Sync + 'static) -> Self {
        Request { on_queued: Arc::new(on_queued), ..self }
    }

    /// Makes `checkout` stop waiting and fail with [`Code::Canceled`] once `canceled` is true.
    pub fn cancel_on(self, canceled: Arc<AtomicBool>) -> Self {
        Request { canceled, ..self }
    }

    /// Checks out the seats.
    pub fn checkout(&self) -> Result<Seat, Error> {
        self.acquire(&*self.on_queued)
    }

    /// Checks out seats of one feature for offline use on this machine, and returns the time until
    /// they expire. A zero `duration` selects the pool's default. `checkout` then needs no server.
    pub fn take_offline(&self, duration: Duration) -> Result<Duration, Error> {
        if duration.as_secs() == 0 && !duration.is_zero() {
            return Err(invalid("the duration must be 0 or at least one second"));
        }
        let seconds = duration.as_secs().try_into().unwrap_or(i64::MAX);
        let (feature, version, lines) = (c(&self.feature)?, self.c_version()?, self.option_lines()?);
        let (version, lines) = (or_null(&version), or_null(&lines));
        let (client, mut result) = (self.open()?, Report::new());
        match unsafe { licraft_offline_take(client.0, feature.as_ptr(), self.count, version, lines, seconds, &mut result) } {
            0 => Ok(result.left()),
            _ => Err(result.error()),
        }
    }

    /// Returns this machine's offline seats of the feature to the pool. It fails if there are none,
    /// or if a program is using them.
    pub fn return_offline(&self) -> Result<(), Error> {
        let (feature, client, mut result) = (c(&self.feature)?, self.open()?, Report::new());
        match unsafe { licraft_offline_return(client.0, feature.as_ptr(), &mut result) } {
            0 => Ok(()),
            _ => Err(result.error()),
        }
    }

    /// Activates this machine with a key that the user has pasted, at the vendor's service at
    /// `url`. `checkout` then needs no server.
    pub fn activate(&self, activation_key: &str, url: &str) -> Result<(), Error> {
        let (feature, key, url) = (c(&self.feature)?, c(activation_key)?, c(url)?);
        let (client, mut result) = (self.open()?, Report::new());
        match unsafe { licraft_activate(client.0, feature.as_ptr(), key.as_ptr(), url.as_ptr(), &mut result) } {
            0 => Ok(()),
            _ => Err(result.error()),
        }
    }

    /// Releases this machine, so that its activation key works on another one.
    pub fn deactivate(&self) -> Result<(), Error> {
        let (feature, client, mut result) = (c(&self.feature)?, self.open()?, Report::new());
        match unsafe { licraft_deactivate(client.0, feature.as_ptr(), &mut result) } {
            0 => Ok(()),
            _ => Err(result.error()),
        }
    }

    fn acquire(&self, on_queued: &dyn Fn(i32)) -> Result<Seat, Error> {
        let (feature, version, lines) = (c(&self.feature)?, self.c_version()?, self.option_lines()?);
        let (version, lines, wait) = (or_null(&version), or_null(&lines), ms(self.wait));
        let (alternatives, client) = (c(&self.alternatives.join(","))?, self.open()?);
        let (feature, alternatives) = (feature.as_ptr(), alternatives.as_ptr());
        let seat = unsafe { licraft_request_any(client.0, feature, alternatives, self.count, version, lines, wait, 0) };
        if seat == 0 {
            return Err(Error { code: Code::Failed, text: "no memory for a request".into() });
        }
        let seat = Seat { client, seat };
        while !self.canceled.load(Ordering::Relaxed) {
            match ask(licraft_next, seat.client.0, 100) {
                news if news.code != 0 => return Err(news.error()),
                news if news.event != NOTHING && news.event != QUEUED => return Ok(seat),
                news if news.place > 0 => on_queued(news.place),
                _ => (),
            }
        }
        Err(Error { code: Code::Canceled, text: "the checkout was canceled".into() })
    }

    fn open(&self) -> Result<Client, Error> {
        let client = Client(unsafe { licraft_new() });
        for (name, value) in default_app().iter().chain(&self.settings) {
            unsafe { licraft_set(client.0, c(name)?.as_ptr(), c(value)?.as_ptr()) };
        }
        Ok(client)
    }

    fn c_version(&self) -> Result<Option<CString>, Error> {
        self.version.as_deref().map(c).transpose()
    }

    /// Returns the license options as the lines that the C library expects.
    fn option_lines(&self) -> Result<Option<CString>, Error> {
        let mut lines = Vec::new();
        for (name, value) in &self.license_options {
            if name.contains(['=', '\n']) || value.contains('\n') {
                return Err(invalid("a license option cannot contain a newline, or `=` in its name"));
            }
            lines.push(format!("{name}={value}"));
        }
        (!lines.is_empty()).then(|| c(&lines.join("\n"))).transpose()
    }
}

/// Returns the program's name as the `app` setting, unless LICRAFT_APP is set.
fn default_app() -> Option<(String, String)> {
    if !env::var_os("LICRAFT_APP").unwrap_or_default().is_empty() {
        return None;
    }
    let program = env::args_os().next()?;
    Some(("app".into(), Path::new(&program).file_name()?.to_string_lossy().into()))
}

#[derive(Debug)]
struct Client(usize);

impl Drop for Client {
    fn drop(&mut self) {
        unsafe { licraft_close(self.0) };
    }
}

/// Checked-out seats. Dropping the value checks them in, which can take about 3 s. It can be shared
/// between threads.
#[derive(Debug)]
#[must_use = "the seats are checked in when this is dropped"]
pub struct Seat {
    client: Client,
    seat: usize,
}

/// A number of units of a counted feature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureCount {
    pub feature: String,
    pub count: i32,
}

/// An event for a checked-out seat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The seat expires after the given time unless it is renewed. Save the user's work.
    Warning(Duration),
    /// The previous warning no longer applies.
    Resumed,
    /// Another user is asking for the seat, which remains valid. Show the text to the user.
    Asked(String),
    /// The seat was lost permanently.
    Lost(Error),
}

impl Seat {
    /// Returns whether the seat is valid. Blocks only while the seat is being reacquired, as after
    /// the machine was suspended.
    pub fn valid(&self) -> bool {
        ask(licraft_held, self.seat, -1).held != 0
    }

    /// Like `valid`, but returns the reason as an error if the seat is not valid.
    pub fn ensure(&self) -> Result<(), Error> {
        let now = ask(licraft_held, self.seat, -1);
        (now.held != 0).then_some(()).ok_or_else(|| now.error())
    }

    /// Returns how long the seat stays valid if it cannot be renewed. Never blocks.
    pub fn remaining(&self) -> Duration {
        ask(licraft_held, self.seat, 0).left()
    }

    /// The name of the server that holds the checkout.
    pub fn server(&self) -> String {
        string(&ask(licraft_held, self.seat, 0).server)
    }

    /// The feature that was granted, which may be one of the alternatives.
    pub fn feature(&self) -> String {
        self.text("feature", None).unwrap_or_default()
    }

    /// Where the seat comes from: "trial", "node-locked", "offline" or "pool".
    pub fn license_model(&self) -> String {
        self.text("model", None).unwrap_or_default()
    }

    /// Returns the units that the seat has cost, or `None` if it was not paid with another feature.
    /// `feature` selects one feature of a multi-feature checkout.
    pub fn paid(&self, feature: Option<&str>) -> Option<FeatureCount> {
        let (feature, mut name) = (feature.map(c).transpose().ok()?, [0; FEATURE_SIZE]);
        let count = unsafe { licraft_paid(self.seat, or_null(&feature), name.as_mut_ptr(), name.len() as i32) };
        (count >= 0).then(|| FeatureCount { feature: string(&name), count })
    }

    /// Returns a property of the seat: "id", "version", "expires", "options", "option.NAME",
    /// "until" or "renewal_problem". `feature` selects one feature of a multi-feature checkout.
    pub fn text(&self, name: &str, feature: Option<&str>) -> Option<String> {
        let (name, feature) = (c(name).ok()?, feature.map(c).transpose().ok()?);
        let mut into = vec![0; 256];
        loop {
            let (to, size) = (into.as_mut_ptr(), into.len() as i32);
            match unsafe { licraft_text(self.seat, or_null(&feature), name.as_ptr(), to, size) } {
                length if length < size => return (length >= 0).then(|| string(&into)),
                length => into.resize(length as usize + 1, 0),
            }
        }
    }

    /// Returns a warning to show or log if the CA certificate expires within 30 days. It is updated
    /// once a day.
    pub fn ca_warning(&self) -> Option<String> {
        self.text("ca_warning", None)
    }

    /// Marks the seat as idle or as in use again. The pool may reclaim idle seats.
    pub fn idle(&self, idle: bool) {
        unsafe { licraft_idle(self.seat, idle.into()) };
    }

    /// Returns the next event, or `None` if none arrives within `wait`.
    pub fn next(&self, wait: Duration) -> Option<Event> {
        let began = Instant::now();
        let news = ask(licraft_next, self.client.0, ms(wait));
        match news.event {
            WARNING => Some(Event::Warning(news.left())),
            RESUMED => Some(Event::Resumed),
            ASKED => Some(Event::Asked(string(&news.text))),
            ENDED => Some(Event::Lost(news.error())),
            // See `ca_warning`: a new variant of `Event` would break programs that match all of them.
            CA_EXPIRING => self.next(wait.saturating_sub(began.elapsed())),
            _ => None,
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        unsafe { licraft_release(self.seat) };
    }
}

/// The reason that a checkout failed or a seat was lost: an error code and a one-line message.
#[derive(Clone, PartialEq, Eq)]
pub struct Error {
    pub code: Code,
    pub text: String,
}

impl fmt::Display for Error {
    fn fmt(&self, to: &mut fmt::Formatter) -> fmt::Result {
        to.write_str(&self.text)
    }
}

/// Users see this form when `main` returns the error, so it reads like a message.
impl fmt::Debug for Error {
    fn fmt(&self, to: &mut fmt::Formatter) -> fmt::Result {
        write!(to, "{} ({:?})", self.text, self.code)
    }
}

impl std::error::Error for Error {}

/// The error codes defined in licraft.h, and `Canceled` (see [`Request::cancel_on`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[rustfmt::skip]
pub enum Code {
    NoSeats = 1, UnknownFeature, NotLicensed, NotAuthorized, NotProved, Invalid, Unavailable, Denied, Lost, Failed,
    Canceled = 100,
}

// Bindings to licraft.h. Its handles are plain numbers, and its functions are safe to call with any
// handle value and from any thread.
const NOTHING: i32 = 0;
const WARNING: i32 = 3;
const RESUMED: i32 = 4;
const ENDED: i32 = 5;
const QUEUED: i32 = 7;
const ASKED: i32 = 8;
const CA_EXPIRING: i32 = 9;
const FEATURE_SIZE: usize = 513;
const MACHINE_ID_SIZE: usize = 88;

#[repr(C)]
#[rustfmt::skip]
struct Report {
    size: u32, event: i32, code: i32, held: i32, tag: u64, left_ms: i64, ttl_ms: i64,
    place: i32, license_days: i32, server: [u8; 136], text: [u8; 512],
}

impl Report {
    fn new() -> Self {
        Report { size: std::mem::size_of::<Report>() as u32, ..unsafe { std::mem::zeroed() } }
    }

    fn left(&self) -> Duration {
        Duration::from_millis(self.left_ms.max(0) as u64)
    }

    #[rustfmt::skip]
    fn error(&self) -> Error {
        use Code::*;
        let known = [NoSeats, UnknownFeature, NotLicensed, NotAuthorized, NotProved, Invalid, Unavailable, Denied, Lost];
        let code = known.into_iter().find(|code| *code as i32 == self.code).unwrap_or(Failed);
        Error { code, text: string(&self.text) }
    }
}

type Text = *const c_char;

extern "C" {
    fn licraft_new() -> usize;
    fn licraft_set(client: usize, name: Text, value: Text) -> i32;
    fn licraft_request_any(
        client: usize, features: Text, alternatives: Text, count: i32, version: Text, options: Text, wait_ms: i64,
        tag: u64,
    ) -> usize;
    fn licraft_offline_take(
        client: usize, feature: Text, count: i32, version: Text, options: Text, seconds: i64, report: &mut Report,
    ) -> i32;
    fn licraft_offline_return(client: usize, feature: Text, report: &mut Report) -> i32;
    fn licraft_activate(client: usize, feature: Text, key: Text, url: Text, report: &mut Report) -> i32;
    fn licraft_deactivate(client: usize, feature: Text, report: &mut Report) -> i32;
    fn licraft_held(seat: usize, wait_ms: i64, report: &mut Report) -> i32;
    fn licraft_next(client: usize, wait_ms: i64, report: &mut Report) -> i32;
    fn licraft_text(seat: usize, feature: Text, name: Text, into: *mut u8, size: i32) -> i32;
    fn licraft_paid(seat: usize, feature: Text, into: *mut u8, size: i32) -> i32;
    fn licraft_machine_id(into: *mut u8, size: i32) -> i32;
    fn licraft_idle(seat: usize, idle: i32) -> i64;
    fn licraft_release(seat: usize);
    fn licraft_close(client: usize);
}

fn ask(call: unsafe extern "C" fn(usize, i64, &mut Report) -> i32, handle: usize, wait_ms: i64) -> Report {
    let mut report = Report::new();
    unsafe { call(handle, wait_ms, &mut report) };
    report
}

fn c(text: &str) -> Result<CString, Error> {
    CString::new(text).map_err(|_| invalid("an argument contains a NUL byte"))
}

fn invalid(text: &str) -> Error {
    Error { code: Code::Invalid, text: text.into() }
}

fn or_null(text: &Option<CString>) -> Text {
    text.as_ref().map_or(null(), |text| text.as_ptr())
}

fn string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

fn ms(time: Duration) -> i64 {
    time.as_millis().try_into().unwrap_or(-1)
}
