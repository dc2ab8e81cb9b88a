//! `torusctl top`: reads the cluster and the keyboard.

mod screen;

use std::io::{IsTerminal, stdout};
use std::pin::pin;
use std::time::Duration;

use futures::{StreamExt, stream};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use tokio::sync::mpsc;
use tokio::time::sleep;
use torus_client::Failure;
use torus_client::cluster::{Cluster, STATUS_TIMEOUT};
use torus_client::status::overview::Overview;
use torus_host::interrupt;

use self::screen::{Content, Screen};
use crate::ctl::batch::LabelFilter;

const INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(
    cluster: &Cluster,
    labels: &LabelFilter,
    json: bool,
) -> Result<(), Failure> {
    if json || !stdout().is_terminal() {
        return Err(Failure::usage("'top' needs a terminal; in scripts, use 'torusctl iostat'"));
    }
    let (first, stop) = (read(cluster, labels).await?, interrupt::token()?);
    let mut terminal = ratatui::try_init()?;
    let result = stop.run_until_cancelled(show(&mut terminal, first, cluster, labels)).await;
    ratatui::try_restore()?;
    result.unwrap_or(Ok(()))
}

async fn read(cluster: &Cluster, labels: &LabelFilter) -> Result<Content, Failure> {
    let hasty = cluster.with_deadline(STATUS_TIMEOUT);
    let (overview, activity) = tokio::join!(Overview::read(cluster), hasty.activity());
    let overview = overview?;
    let volumes = overview.store.iter().flat_map(|store| &store.metadata.volumes);
    let volumes = volumes.filter(|it| labels.matches(it)).cloned().collect();
    // The overview says why there is none.
    Ok(Content { overview, volumes, activity: activity.unwrap_or_default() })
}

async fn show(
    terminal: &mut DefaultTerminal,
    first: Content,
    cluster: &Cluster,
    labels: &LabelFilter,
) -> Result<(), Failure> {
    let (sender, mut events) = mpsc::unbounded_channel();
    std::thread::spawn(move || while event::read().is_ok_and(|it| sender.send(it).is_ok()) {});
    let mut updates = pin!(stream::repeat(()).then(|()| async {
        sleep(INTERVAL).await;
        read(cluster, labels).await
    }));
    let (mut content, mut screen) = (Ok(first), Screen::default());
    loop {
        terminal.draw(|frame| screen.draw(frame, &content))?;
        let event = tokio::select! {
            Some(new) = updates.next() => {
                content = new;
                continue;
            }
            event = events.recv() => event,
        };
        match event {
            Some(Event::Key(key)) => match (key.code, key.modifiers) {
                (KeyCode::Char('q') | KeyCode::Esc, _)
                | (KeyCode::Char('c'), KeyModifiers::CONTROL) => return Ok(()),
                (code, _) => screen.press(code),
            },
            Some(_) => {}
            None => return Ok(()),
        }
    }
}
