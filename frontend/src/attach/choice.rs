//! Which device belongs to a volume. The kernel stores `torus/VOLUME` with each device.

use std::path::{Path, PathBuf};

use torus_client::name::Source;
use torus_nbd::kernel::Device;

const PREFIX: &str = "torus/";

/// Errors of naming a device.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ChoiceError {
    #[error("{name} is attached as {} already", .device.display())]
    Elsewhere { name: String, device: PathBuf },
    #[error("{target} is not attached to this host; 'torusblk list' shows the attached volumes")]
    NotAttached { target: String },
}

/// What the kernel stores with the device of a volume or a snapshot.
pub(super) fn backend(source: &Source) -> String {
    format!("{PREFIX}{source}")
}

/// The volume or snapshot of a device, unless another program attached it.
pub(super) fn source(backend: &str) -> Option<Source> {
    backend.strip_prefix(PREFIX)?.parse().ok()
}

/// The device that belongs to `name` already. It must be number `wanted` if that is given.
pub(super) fn existing(
    attached: &[(Device, String)],
    name: &Source,
    wanted: Option<u32>,
) -> Result<Option<Device>, ChoiceError> {
    let backend = backend(name);
    let Some((device, _)) = attached.iter().find(|(_, other)| *other == backend) else {
        return Ok(None);
    };
    check_number(device, name, wanted).map(|()| Some(device.clone()))
}

/// The device that belongs to a volume or a snapshot which had another name when it was attached, and that name.
/// `is_its` says whether the device with a name belongs to it.
pub(super) fn renamed(
    attached: &[(Device, String)],
    name: &Source,
    wanted: Option<u32>,
    is_its: impl Fn(&Source) -> bool,
) -> Result<Option<(Device, Source)>, ChoiceError> {
    let mut named =
        attached.iter().filter_map(|(device, backend)| Some((device.clone(), source(backend)?)));
    let found = named.find(|(_, former)| is_its(former));
    found.iter().try_for_each(|(device, _)| check_number(device, name, wanted))?;
    Ok(found)
}

fn check_number(device: &Device, name: &Source, wanted: Option<u32>) -> Result<(), ChoiceError> {
    match wanted {
        Some(index) if index != device.index => {
            Err(ChoiceError::Elsewhere { name: name.to_string(), device: device.path.clone() })
        }
        _ => Ok(()),
    }
}

/// Finds an attached device by its path, a link to it, or its volume.
pub(super) fn find(
    attached: &[(Device, String)],
    target: &str,
    resolve: impl Fn(&Path) -> Option<PathBuf>,
) -> Result<(Device, Option<Source>), ChoiceError> {
    let path = target.starts_with('/').then(|| resolve(Path::new(target))).flatten();
    let backend = format!("{PREFIX}{target}");
    let is_meant = |(device, other): &&(Device, String)| {
        path.as_ref() == Some(&device.path) || *other == backend
    };
    match attached.iter().find(is_meant) {
        Some((device, backend)) => Ok((device.clone(), source(backend))),
        None => Err(ChoiceError::NotAttached { target: target.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    fn attached() -> Vec<(Device, String)> {
        let device = |index| Device { index, path: format!("/dev/nbd{index}").into() };
        let devices = [(0, "torus/disk"), (1, ""), (4, "torus/disk@mon")];
        devices.map(|(index, backend)| (device(index), backend.to_owned())).into()
    }

    #[track_caller]
    fn check_existing(name: &str, wanted: Option<u32>, expected: Expect) {
        let found = existing(&attached(), &name.parse().unwrap(), wanted);
        expected.assert_eq(&match found {
            Ok(device) => format!("{:?}", device.map(|device| device.index)),
            Err(error) => error.to_string(),
        });
    }

    #[test]
    fn a_volume_keeps_its_device() {
        check_existing("disk", None, expect!["Some(0)"]);
        check_existing("disk", Some(0), expect!["Some(0)"]);
        check_existing("disk", Some(2), expect!["disk is attached as /dev/nbd0 already"]);
        check_existing("disk@mon", None, expect!["Some(4)"]);
        check_existing("other", Some(2), expect!["None"]);
    }

    #[test]
    fn a_renamed_volume_keeps_its_device() {
        let find = |wanted| {
            let name = "data".parse().unwrap();
            let found = renamed(&attached(), &name, wanted, |former| former.to_string() == "disk");
            found.map(|found| found.map(|(device, name)| (device.index, name.to_string())))
        };
        assert_eq!(find(None), Ok(Some((0, "disk".to_owned()))));
        let device = "/dev/nbd0".into();
        assert_eq!(find(Some(2)), Err(ChoiceError::Elsewhere { name: "data".to_owned(), device }));
        assert_eq!(renamed(&attached(), &"data".parse().unwrap(), None, |_| false), Ok(None));
    }

    #[track_caller]
    fn check_find(target: &str, expected: Expect) {
        let link = |path: &Path| match path.to_str() {
            Some("/dev/torus/disk") => Some("/dev/nbd0".into()),
            _ => Some(path.to_owned()),
        };
        expected.assert_eq(&match find(&attached(), target, link) {
            Ok((device, source)) => {
                let source = source.map_or("another program's".to_owned(), |it| it.to_string());
                format!("{source} {}", device.path.display())
            }
            Err(error) => error.to_string(),
        });
    }

    #[test]
    fn devices_have_several_names() {
        check_find("disk", expect!["disk /dev/nbd0"]);
        check_find("/dev/nbd0", expect!["disk /dev/nbd0"]);
        check_find("/dev/torus/disk", expect!["disk /dev/nbd0"]);
        check_find("/dev/nbd1", expect!["another program's /dev/nbd1"]);
        check_find(
            "/dev/nbd2",
            expect![
                "/dev/nbd2 is not attached to this host; 'torusblk list' shows the attached volumes"
            ],
        );
        check_find(
            "",
            expect![" is not attached to this host; 'torusblk list' shows the attached volumes"],
        );
    }
}
