//! Connects grants to the people of the login provider. Pure.

use fleet_core::model::{Grant, GrantLogin, LoginSubject};
use fleet_proto::{error::invalid_field, v1::CreateGrantRequest};
use tonic::Status;

/// Longest address or group, in bytes.
const NAME_BYTES_MAX: usize = 254;

/// A person whom the provider has confirmed.
pub(super) struct Person {
    /// The provider's id of the person.
    pub(super) subject: String,
    /// The address; none unless the provider has verified it.
    pub(super) email: Option<String>,
    pub(super) groups: Vec<String>,
}

impl Person {
    /// Returns the name for the audit.
    pub(super) fn name(&self) -> String {
        let name = self.email.clone().unwrap_or_else(|| format!("id {}", self.subject));
        name.chars().filter(|it| !it.is_control()).take(NAME_BYTES_MAX).collect()
    }

    /// Returns the first grant for the person's address, or else the first for one of the groups.
    pub(super) fn choose<'g>(&self, grants: impl Iterator<Item = &'g Grant>) -> Option<&'g Grant> {
        let rank = |grant: &Grant| match &grant.login.as_ref()?.subject {
            LoginSubject::Email(it) => self.email.as_ref()?.eq_ignore_ascii_case(it).then_some(0),
            LoginSubject::Group(it) => self.groups.contains(it).then_some(1),
        };
        grants.filter(|it| rank(it).is_some()).min_by_key(|it| rank(it))
    }
}

/// Returns the address and the group that a grant names. At least one of them is empty.
pub(crate) fn show(grant: &Grant) -> (String, String) {
    match grant.login.as_ref().map(|it| it.subject.clone()) {
        Some(LoginSubject::Email(email)) => (email, String::new()),
        Some(LoginSubject::Group(group)) => (String::new(), group),
        None => Default::default(),
    }
}

/// Reads the people whom a new grant names; none for a grant with a token.
pub(crate) fn parse(request: &CreateGrantRequest) -> Result<Option<GrantLogin>, Status> {
    let CreateGrantRequest { login_email: email, login_group: group, .. } = request;
    let (field, value, subject) = match (email.is_empty(), group.is_empty()) {
        (true, true) => return Ok(None),
        (true, false) => ("login_group", group, LoginSubject::Group(group.clone())),
        (false, _) => ("login_email", email, LoginSubject::Email(email.clone())),
    };
    let parts: Vec<&str> = email.splitn(3, '@').collect();
    let is_address = parts.len() == 2 && !parts.contains(&"") && !email.contains([' ', '*', '<']);
    let why = if request.invitation || !email.is_empty() && !group.is_empty() {
        "a grant has only one of an invitation, an address and a group"
    } else if value.len() > NAME_BYTES_MAX
        || value.trim() != value
        || value.contains(char::is_control)
    {
        "write at most 254 bytes in one line, without spaces around them"
    } else if group.is_empty() && !is_address {
        "write one address, like maria@example.com"
    } else {
        return Ok(Some(GrantLogin { subject, sessions: Vec::new() }));
    };
    Err(invalid_field("GRANT_INVALID", field, &format!("{value:.80}"), why))
}
