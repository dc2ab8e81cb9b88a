//! Scripts of backups, restores and deletions in one series. Each backup adds one page in a segment of its own.

use object_store::memory::InMemory;

use super::*;
use crate::manifest::tests::manifest;
use crate::segment::pages_of;
use crate::tables::encode;

async fn add(folder: Folder<'_>, number: u64, content: Vec<u8>) -> ObjectId {
    let (id, stored) = folder.store.prepare(folder.name, number, content).await.unwrap();
    folder.store.write(&id.name(folder.name), stored).await.unwrap();
    id
}

async fn send(folder: Folder<'_>, number: u64) -> Manifest {
    let mut root = match folder.begin(number, Some(number - 1)).await.unwrap() {
        Some(base) => folder.root(base).await.unwrap(),
        None => Root::new(),
    };
    let pack = Pack::new(add(folder, number, vec![0; 4096]).await, &[pages_of(number).start]);
    root.insert(
        number,
        add(folder, number, encode(&Segment { packs: vec![pack], zeros: Vec::new() })).await,
    );
    Manifest {
        root: add(folder, number, encode(&root)).await,
        ..manifest(&format!("1/a/db/{number}/a"))
    }
}

/// Collects after every step. `expected` has the backup's number for each object that is left.
async fn check(script: &str, expected: &str) {
    let (store, mut sent) = (Store::in_memory(Box::new(InMemory::new())).await, BTreeMap::new());
    let mut own = OwnJobs::default();
    let folder = store.folder("a");
    for step in script.split(' ') {
        let (verb, number) = step.split_at(step.len() - 1);
        let number = number.parse().unwrap();
        match verb {
            "send" => _ = sent.insert(number, send(folder, number).await),
            "end" => folder.end(&sent[&number]).await.unwrap(),
            "delete" => folder.forget(&[sent[&number].clone()]).await.unwrap(),
            "hold" => assert!(folder.hold(number, &sent[&number]).await.unwrap().is_none()),
            "restore" => _ = own.restored.insert(sent[&number].root),
            "cancel" => own.open_from = number + 1,
            "litter" => {
                for name in [
                    "@eaDir/backup-1@SynoEAStream",
                    "@eaDir/backup-1",
                    "backup-1.bak",
                    "._backup-1",
                    "hold-1~",
                ] {
                    store.write(&folder.index(name), "?".into()).await.unwrap();
                }
            }
            "release" => folder.release(number).await.unwrap(),
            "read" => folder
                .verify(&sent[&number], &mut BTreeMap::new(), &RateLimit::default())
                .await
                .unwrap(),
            "damage" => store.write(&folder.manifest_name(number), "?".into()).await.unwrap(),
            _ => panic!("{step}"),
        }
        assert_eq!(folder.collect(&own).await.is_err(), verb == "damage");
    }
    let left: String = folder
        .data()
        .await
        .unwrap()
        .iter()
        .map(|it| ObjectId::number_in(it).unwrap().to_string())
        .collect();
    assert_eq!(left, expected, "{script}");
}

#[tokio::test]
async fn a_deletion_frees_only_what_nothing_else_needs() {
    check("send1 end1 send2 end2 delete1 read2", "11222").await;
    check("send1 end1 send2 end2 delete2 read1", "111").await;
    check("send1 end1 send2 end2 delete1 delete2", "").await;
    check("send1 end1 damage1", "111").await;
}

#[tokio::test]
async fn a_running_backup_keeps_its_base_and_an_abandoned_one_goes() {
    check("send1 end1 send2 delete1 end2 read2", "11222").await;
    check("send1 end1 delete1 send2 end2 read2", "222").await;
    check("send1 send2 end2 read2", "222").await;
    check("send1 end1 send2 cancel2 read1", "111").await;
}

#[tokio::test]
async fn a_running_restore_keeps_its_backup() {
    check("send1 end1 hold1 delete1 read1 release1", "").await;
    check("send1 end1 restore1 delete1 read1", "111").await;
}

#[tokio::test]
async fn side_files_are_no_backups() {
    check("send1 end1 litter1 delete1", "").await;
}

#[test]
fn collections_are_rarer_among_many_backups() {
    let due =
        |count| (0..6400).filter(|it| super::is_collection_due(1000 + it * 64, count)).count();
    assert_eq!(due(31), 6400);
    assert!((90..110).contains(&due(1024)), "{}", due(1024));
}

#[tokio::test]
async fn a_backup_frees_only_what_no_other_needs() {
    let store = Store::in_memory(Box::new(InMemory::new())).await;
    let folder = store.folder("a");
    // Without a backup 3, the last one shares nothing.
    for number in [1, 2, 4] {
        folder.end(&send(folder, number).await).await.unwrap();
    }
    assert_eq!(folder.own_bytes().await.unwrap(), [(1, 0), (2, 4096), (4, 4096)].into());
}

#[tokio::test]
async fn a_name_is_found_without_reading_the_series_that_never_had_it() {
    let store = Store::in_memory(Box::new(InMemory::new())).await;
    // The volume of series c was renamed twice, and an older release has made the backups of d.
    for backup in "a/db/1 a/db/2 b/log/3 b/log/4 c/x/5 c/db/6 c/y/7 d/db/8 d/z/9".split(' ') {
        let mut manifest = manifest(&format!("1/{backup}/a"));
        let name = manifest.folder.clone();
        let folder = store.folder(&name);
        folder.begin(manifest.number, None).await.unwrap();
        if name != "d" {
            manifest.series_names = folder.volume_names(&manifest.volume.name).await.unwrap();
            store.announce(&name, manifest.series_names.as_ref()).await.unwrap();
        }
        folder.end(&manifest).await.unwrap();
    }
    store.write(&store.folder("b").manifest_name(3), "?".into()).await.unwrap();
    let folders = store.folders_for(&["x"].into(), &["a", "gone"].into()).await.unwrap();
    assert_eq!(Vec::from_iter(folders), ["a", "c", "d"]);
    // A careless admin deletes the newest names of c, and its state.
    let newest = store.announcement("c", Some(&["x", "db", "y"].map(str::to_owned).into()));
    store.delete([newest, store.folder("c").index("state")]).await.unwrap();
    let choose = async |name: &str| {
        let choice =
            crate::Choice { store: String::new(), names: vec![name.to_owned()], origin: None };
        let (_, answer) = store.choose(&choice, BTreeSet::new(), &BTreeMap::new()).await.unwrap();
        (Vec::from_iter(answer.backups.iter().map(|it| it.number)), answer.warnings.len())
    };
    assert_eq!(choose("db").await, (vec![1, 2, 6, 8], 0));
    assert_eq!(choose("y").await, (vec![7], 0));
    assert_eq!(choose("log").await, (vec![4], 1));
}
