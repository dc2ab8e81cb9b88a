//! Adds, changes and removes backup stores. A request has the content of each file that `torusctl` would read.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use torus_backup::{Error, StoreSettings};
use torus_client::Failure;
use torus_client::backups::location::{Location, StoreAccess};
use torus_client::backups::stores::{self, NewStore, StoreChange, StoreOptions, check_lock};
use torus_client::backups::{Files, check_rate};
use torus_client::clock::now_ms;
use torus_client::records::backups::{StoreRecord, store};
use torus_metadata::Privilege::Viewer;

use crate::call::Call;
use crate::input::{Empty, Name, NotNull, Patch, Size, inputs};
use crate::operation::{Operation, Versioned, delete, get, patch, post};
use crate::paging::{filters, lists};

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/stores", "list_stores", "List the backup stores")
            .like("backup store list")
            .needs(Viewer)
            .calls(list),
        post("/stores", "add_store", "Add a backup store, which may have backups already")
            .like("backup store add")
            .takes_secret()
            .calls(add),
        get("/stores/{store}", "get_store", "Show a backup store").needs(Viewer).shows(show),
        patch("/stores/{store}", "set_store", "Change a backup store")
            .like("backup store set")
            .takes_secret()
            .calls(set),
        delete("/stores/{store}", "remove_store", "Remove a store; its backups stay in it")
            .like("backup store remove")
            .calls(remove),
    ]
}

inputs! {
    pub(super) struct OfStore {
        pub(super) store: Name,
    }

    struct StoreCreation {
        /// `s3://BUCKET/PATH`, `ssh://USER@HOST/PATH` or `file:///PATH`.
        url: String,
        /// By default, the last part of the URL.
        name: Option<Name>,
        /// Encrypts the store. If it is lost, nothing can be restored.
        passphrase: Option<String>,
        /// Only list, verify and restore.
        #[serde(default)]
        read_only: bool,
        /// Only read the store, as it was at this moment. The bucket needs versioning.
        as_of_ms: Option<u64>,
        access: Option<StoreKeys>,
        settings: Option<StoreUse>,
    }

    /// What is missing stays as it is.
    struct StorePatch {
        /// The store has moved to this address, with all its content.
        #[serde(default)]
        url: NotNull<String>,
        #[serde(default)]
        new_passphrase: NotNull<String>,
        #[serde(default)]
        access: NotNull<StoreKeys>,
        #[serde(default)]
        settings: NotNull<StoreUse>,
    }

    /// How the peers reach a store.
    #[derive(Default)]
    struct StoreKeys {
        /// The S3 server, like `https://HOST:PORT`.
        #[serde(default)]
        endpoint: NotNull<String>,
        #[serde(default)]
        region: NotNull<String>,
        /// The lines `aws_access_key_id=…` and `aws_secret_access_key=…`, or the CSV of the AWS console.
        #[serde(default)]
        s3_keys: NotNull<String>,
        #[serde(default)]
        s3_profile: NotNull<String>,
        /// The certificates that the S3 server's must come from, in PEM.
        #[serde(default)]
        s3_ca: NotNull<String>,
        #[serde(default)]
        virtual_hosted: NotNull<bool>,
        /// A private key that has no passphrase.
        #[serde(default)]
        ssh_key: NotNull<String>,
        /// The key of the SSH server, as ssh-keyscan prints it.
        #[serde(default)]
        known_hosts: NotNull<String>,
    }

    /// How the cluster uses a store. Null removes a setting.
    #[derive(Default)]
    struct StoreUse {
        /// The most that the cluster sends to it.
        #[serde(default)]
        bytes_per_second: Patch<Size>,
        #[serde(default)]
        verify_every_ms: Patch<u64>,
        /// Keep all backups locked for this long ahead. Nobody can lift a lock.
        #[serde(default)]
        lock_for_ms: Patch<u64>,
        #[serde(default)]
        append_only: Patch<bool>,
        #[serde(default)]
        s3_checksums: Patch<bool>,
    }
}

filters! {
    struct Filter {}
}

lists! {
    Stores { stores: StoreRecord }
}

/// A store after a change.
#[derive(Serialize, JsonSchema)]
struct ChangedStore {
    #[serde(flatten)]
    store: StoreRecord,
    /// Whether it was empty, and has just been set up.
    created: bool,
    warnings: Vec<String>,
}

impl Versioned for StoreRecord {
    fn version(&self) -> Value {
        json!(self)
    }
}

impl StoreKeys {
    /// With the endpoint and the region.
    fn access(self) -> Result<(Option<String>, Option<String>, StoreAccess), Failure> {
        if self.ssh_key.0.is_some() != self.known_hosts.0.is_some() {
            return Err(Failure::usage("`ssh_key` and `known_hosts` need each other"));
        }
        let mut files = Files::given();
        let access = StoreAccess {
            s3_keys: files.give("`s3_keys`", self.s3_keys.0),
            s3_profile: self.s3_profile.0,
            s3_ca: files.give("`s3_ca`", self.s3_ca.0),
            virtual_hosted: self.virtual_hosted.0,
            ssh_key: files.give("`ssh_key`", self.ssh_key.0),
            known_hosts: files.give("`known_hosts`", self.known_hosts.0),
            files,
        };
        Ok((self.endpoint.0, self.region.0, access))
    }
}

impl StoreUse {
    fn options(self) -> Result<StoreOptions, Failure> {
        let period = |field: Patch<u64>| field.or_reset(0).map(Duration::from_millis);
        let lock_for = period(self.lock_for_ms).map(check_lock).transpose();
        Ok(StoreOptions {
            s3_checksums: self.s3_checksums.or_reset(true),
            rate: rate(self.bytes_per_second.or_reset(Size::Bytes(0)))?,
            verify_every: period(self.verify_every_ms),
            lock_for: lock_for.map_err(|_| {
                Failure::usage("`lock_for_ms` is from a minute to 366 days, or null")
            })?,
            append_only: self.append_only.or_reset(false),
        })
    }
}

/// Checks a field `bytes_per_second`.
pub(super) fn rate(size: Option<Size>) -> Result<Option<u64>, Failure> {
    let invalid = |why| Failure::usage(format!("`bytes_per_second`: {why}"));
    size.map(|size| check_rate(size.bytes()?.0).map_err(invalid)).transpose()
}

pub(super) async fn find(call: &Call, name: &str) -> Result<StoreRecord, Failure> {
    let row = call.cluster.tables().await?.get::<StoreSettings>(name).await?;
    Ok(store(&row.ok_or_else(|| Error::NoSuchStore { name: name.to_owned() })?))
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<Stores, Failure> {
    let rows = call.cluster.tables().await?.all::<StoreSettings>().await?;
    Ok(filter.paging().cut(rows.iter().map(store), |it| it.name.clone())?.into())
}

async fn show(call: &Call, path: OfStore, _: Empty) -> Result<StoreRecord, Failure> {
    find(call, &path.store.0).await
}

async fn add(call: &Call, _: Empty, body: StoreCreation) -> Result<ChangedStore, Failure> {
    if body.as_of_ms > Some(now_ms()) {
        return Err(Failure::usage("`as_of_ms` is in the future"));
    }
    let (endpoint, region, mut access) = body.access.unwrap_or_default().access()?;
    let passphrase_file = access.files.give("`passphrase`", body.passphrase);
    let new = NewStore {
        location: Location {
            url: body.url,
            endpoint,
            region,
            passphrase_file,
            as_of: body.as_of_ms,
            access,
        },
        name: body.name.map(|it| it.0),
        read_only: body.read_only,
        options: body.settings.unwrap_or_default().options()?,
    };
    let (name, mut answer) = stores::add(&call.cluster, &new).await?;
    let failures = stores::failures(&call.cluster, &name).await?;
    answer.warnings.extend(failures.iter().map(|it| format!("It cannot be opened {it}.")));
    let store = find(call, &name).await?;
    Ok(ChangedStore { store, created: answer.is_new_store, warnings: answer.warnings })
}

async fn set(call: &Call, path: OfStore, body: StorePatch) -> Result<ChangedStore, Failure> {
    let (endpoint, region, mut access) = body.access.0.unwrap_or_default().access()?;
    let new_passphrase_file = access.files.give("`new_passphrase`", body.new_passphrase.0);
    let options = body.settings.0.unwrap_or_default().options()?;
    let change =
        StoreChange { url: body.url.0, endpoint, region, new_passphrase_file, access, options };
    let (name, warnings) = stores::change(&call.cluster, &path.store.0, &change).await?;
    Ok(ChangedStore { store: find(call, &name).await?, created: false, warnings })
}

async fn remove(call: &Call, path: OfStore, _: Empty) -> Result<Empty, Failure> {
    stores::remove(&call.cluster, &path.store.0).await.map(|_| Empty {})
}
