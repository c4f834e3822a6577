//! Names the person who runs a command, for the node's audit log. Behind sudo or SSH, the node sees only a shared account.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, PoisonError};

use causeway_secret_file::input;

/// The SSH destination behind each local socket that this process has forwarded.
static FORWARDED: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// Names the person for a command that runs on a server on their behalf.
const CALLER_VARIABLE: &str = "CAUSEWAY_CALLER";

/// The argument of `env` that names the person to a `causeway` behind `ssh DESTINATION`.
pub(crate) fn assignment(destination: &str) -> String {
    format!("{CALLER_VARIABLE}={}", person(Some(destination), &|name| std::env::var(name).ok()).unwrap_or_default())
}

/// Records that `socket` leads to a node through `ssh DESTINATION`.
pub(crate) fn record_forwarding(socket: &Path, destination: String) {
    FORWARDED.lock().unwrap_or_else(PoisonError::into_inner).insert(socket.to_owned(), destination);
}

pub(super) fn is_forwarded(socket: &Path) -> bool {
    FORWARDED.lock().unwrap_or_else(PoisonError::into_inner).contains_key(socket)
}

/// The user agent for calls through `socket`. `None` if the account that the node sees is the person's own.
pub(super) fn user_agent(socket: &Path) -> Option<String> {
    let destination = FORWARDED.lock().unwrap_or_else(PoisonError::into_inner).get(socket).cloned();
    let person = person(destination.as_deref(), &|name| std::env::var(name).ok())?;
    Some(format!("causeway (caller: {})", person.replace(|c: char| c == ')' || c.is_control(), "?")))
}

fn person(ssh_destination: Option<&str>, environment: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let first_of = |names: &[&str]| names.iter().filter_map(|name| environment(name)).find(|user| !user.is_empty());
    let sudo_user = first_of(&["SUDO_USER", "DOAS_USER"]);
    let Some(destination) = ssh_destination else {
        return first_of(&[CALLER_VARIABLE]).or_else(|| Some(format!("{} via sudo", sudo_user?)));
    };
    let user = sudo_user
        .or_else(|| first_of(&["USER", "LOGNAME"]))
        .or_else(|| ACCOUNT_NAME.clone())
        .unwrap_or_else(|| "unknown".to_owned());
    let machine = host_name();
    let machine = machine.split('.').next().unwrap_or_default();
    let at = if machine.is_empty() { "" } else { "@" };
    Some(format!("{user}{at}{machine} via ssh {destination}"))
}

/// This machine's name. Empty except on Linux.
pub(crate) fn host_name() -> String {
    input::read_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// The name of this process's account, for an environment that names no user, as in a container or a service.
static ACCOUNT_NAME: LazyLock<Option<String>> = LazyLock::new(|| {
    let id = std::process::Command::new("id").arg("-un").output().ok()?;
    Some(String::from_utf8(id.stdout).ok()?.trim().to_owned()).filter(|name| !name.is_empty())
});

#[cfg(test)]
mod tests {
    use super::*;

    fn person_with(variables: &[(&str, &str)], destination: Option<&str>) -> Option<String> {
        person(destination, &|name| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn a_person_is_named_only_behind_sudo_or_ssh() {
        assert_eq!(person_with(&[("USER", "root"), ("SUDO_USER", "")], None), None);
        let sudo = [("USER", "root"), ("SUDO_USER", "alice")];
        assert_eq!(person_with(&sudo, None).as_deref(), Some("alice via sudo"));
        for variables in [&sudo[..], &[("USER", "alice")], &[("LOGNAME", "alice")]] {
            let person = person_with(variables, Some("admin@fra")).unwrap_or_default();
            assert!(person.starts_with("alice") && person.ends_with(" via ssh admin@fra"), "{person}");
        }
    }

    #[test]
    fn without_a_user_in_the_environment_the_account_is_named() {
        assert!(person_with(&[("USER", "")], Some("fra")).is_some_and(|person| !person.starts_with("unknown")));
    }

    #[test]
    fn any_destination_makes_a_valid_header() {
        let socket = Path::new("/nonexistent/operator.sock");
        record_forwarding(socket, "zoë)\r\n@fra".to_owned());
        let user_agent = user_agent(socket).unwrap_or_default();
        assert!(user_agent.ends_with(" via ssh zoë???@fra)") && http::HeaderValue::try_from(&user_agent).is_ok(), "{user_agent}");
    }
}
