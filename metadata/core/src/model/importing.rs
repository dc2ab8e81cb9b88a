//! The name of a volume while a program imports it. Schedules leave such a volume alone.

use uuid::Uuid;

use super::NAME_MAX;

/// Follows the name of a volume while it is imported; eight random digits follow it.
const IMPORTING: &str = ".importing-";
const DIGITS: usize = 8;

/// A name for a volume while it is imported; a long name is shortened.
pub fn temporary_name(name: &str) -> String {
    let id = Uuid::new_v4().simple().to_string();
    let kept = name.get(..NAME_MAX - IMPORTING.len() - DIGITS).unwrap_or(name);
    format!("{kept}{IMPORTING}{}", &id[..DIGITS])
}

/// The name that the volume will have after its import. `None` if it is not being imported.
pub fn final_name(name: &str) -> Option<&str> {
    let (name, digits) = name.rsplit_once(IMPORTING)?;
    let is_temporary = digits.len() == DIGITS && digits.bytes().all(|c| c.is_ascii_hexdigit());
    is_temporary.then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_volume_has_a_name_that_says_so() {
        let name = temporary_name("disk");
        assert_eq!(final_name(&name), Some("disk"), "{name}");
        let long = temporary_name(&"x".repeat(255));
        assert!(final_name(&long).is_some() && long.len() == 255, "{long}");
        for name in ["disk", "disk.importing-", "disk.importing-1234567", "disk.importing-1234567z"]
        {
            assert_eq!(final_name(name), None);
        }
    }
}
