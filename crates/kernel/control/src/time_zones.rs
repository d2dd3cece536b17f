//! Looks up the names of time zones, in the database that the program has built in.

use jiff::tz::TimeZone;

/// Returns the official spelling of a time zone.
pub fn zone_name(stated: &str) -> Option<String> {
    TimeZone::get(stated).ok()?.iana_name().map(Into::into)
}

/// Returns the name of this machine's time zone.
pub fn own_zone() -> String {
    TimeZone::system().iana_name().unwrap_or("UTC").into()
}
