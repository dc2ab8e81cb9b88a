//! `torusctl volume import` and `export`.

use std::time::Duration;

use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::records::volumes::{VolumeResult, transfer};
use torus_client::size::Bytes;
use torus_client::transfer::export::{self, Export};
use torus_client::transfer::import::{self, Import, Imported, live};
use torus_client::transfer::output_file::is_standard;
use torus_client::volumes::content::Tally;

use super::convert::DiskImage;
use crate::ctl::progress::Progress;
use crate::ctl::repeat::IfNotExists;
use crate::report::Report;

pub(super) async fn import(
    cluster: &Cluster,
    arguments: &Import,
    existing: IfNotExists,
) -> Result<Report, Failure> {
    let progress = Progress::idle();
    let imported = import_new(cluster, arguments, &progress).await;
    let size = progress.size();
    progress.end();
    let warning = match existing.would_excuse(&imported) {
        true => import::accept_existing(cluster, arguments, size).await?,
        false => None,
    };
    let report = existing.accept_filled(cluster, &arguments.name, &arguments.fill, imported);
    Ok(report.await?.with_warnings(Vec::from_iter(warning)))
}

async fn import_new(
    cluster: &Cluster,
    arguments: &Import,
    progress: &Progress,
) -> Result<Report, Failure> {
    let name = &arguments.name;
    let Some(url) = live::address(&arguments.file) else {
        let imported = import::run::<DiskImage>(cluster, arguments, progress).await?;
        let report = import_report(name, &imported, progress.elapsed());
        return Ok(report.with_recorded_warnings(progress.warnings()));
    };
    let (size, filled) = (live::run(cluster, url, arguments, progress).await?, arguments.fill.wait);
    let mut text = format!("Volume {name} of {} can be used.\n", Bytes(size));
    if !filled {
        text += &format!(
            "The cluster copies the image in the background. It must stay unchanged until 'torusctl \
             backup wait {name}' returns.\n"
        );
    }
    Ok(Report::new(text, VolumeResult::Importing { volume: name, size, filled })
        .with_recorded_warnings(progress.warnings()))
}

fn import_report(name: &str, imported: &Imported, elapsed: Duration) -> Report {
    let Imported { size, tally, ref snapshot } = *imported;
    let suffix = snapshot.as_ref().map(|snapshot| format!("@{snapshot}")).unwrap_or_default();
    let text =
        format!("Imported {name}{suffix} of {}: {}.\n", Bytes(size), tally.sentence(elapsed));
    let transfer = transfer(size, tally, elapsed);
    Report::new(
        text,
        VolumeResult::Imported { volume: name, snapshot: snapshot.as_deref(), transfer },
    )
}

pub(super) async fn export(cluster: &Cluster, arguments: &Export) -> Result<Report, Failure> {
    let progress = Progress::idle();
    let (size, tally) = export::run(cluster, arguments, &progress).await?;
    Ok(export_report(arguments, size, tally, progress.end()))
}

fn export_report(arguments: &Export, size: u64, tally: Tally, elapsed: Duration) -> Report {
    let Export { source, file, since, .. } = arguments;
    let text = format!("Exported {source} of {}: {}.\n", Bytes(size), tally.sentence(elapsed));
    let result = VolumeResult::Exported {
        exported: source.to_string(),
        since: since.as_deref(),
        file: file.display().to_string(),
        transfer: transfer(size, tally, elapsed),
    };
    let report = Report { aside: is_standard(file), ..Report::new(text, result) };
    report.with_warnings_in_text(misleading_name(arguments))
}

/// Hypervisors take the format of an image from its name.
fn misleading_name(Export { file, format, since, .. }: &Export) -> Option<String> {
    let kind = file.extension()?.to_str()?.to_ascii_lowercase();
    let is_other = ["qcow2", "vmdk", "vdi", "vhd", "vhdx"].contains(&kind.as_str());
    (is_other && format.is_none() && since.is_none()).then(|| {
        let format = if kind == "vhd" { "vpc" } else { &kind };
        format!("the file is a raw image, not {kind}; 'qemu-img convert -f raw -O {format} FILE NEW_FILE' converts it")
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn an_import_is_reported_as_text_and_json() {
        let snapshot = Some("mon".to_owned());
        let imported = Imported { size: 10 << 30, tally: Tally(1 << 30), snapshot };
        let report = import_report("disk", &imported, Duration::from_secs(4));
        assert_eq!(
            report.text,
            "Imported disk@mon of 10.0 GiB: 1.0 GiB of data in 4.0 s, 256 MiB/s.\n"
        );
        expect![[r#"{"bytes":1073741824,"holes":9663676416,"seconds":4.0,"size":10737418240,"snapshot":"mon","volume":"disk"}"#]].assert_eq(&report.json.to_string());
    }

    #[test]
    fn an_export_is_reported_as_text_and_json() {
        let (source, since) = ("disk@tue".parse().unwrap(), Some("mon".to_owned()));
        let arguments =
            Export { source, file: "disk.img".into(), format: None, since, force: false };
        let report = export_report(&arguments, 10 << 30, Tally(3 << 30), Duration::from_secs(2));
        assert_eq!(
            report.text,
            "Exported disk@tue of 10.0 GiB: 3.0 GiB of data in 2.0 s, 1.5 GiB/s.\n"
        );
        expect![[r#"{"bytes":3221225472,"exported":"disk@tue","file":"disk.img","holes":7516192768,"seconds":2.0,"since":"mon","size":10737418240}"#]].assert_eq(&report.json.to_string());
    }
}
