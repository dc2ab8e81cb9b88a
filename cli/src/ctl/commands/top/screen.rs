//! What `torusctl top` draws.

use std::cmp::Reverse;

use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::Layout;
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Paragraph, Row, Table, Wrap};
use torus_client::Failure;
use torus_client::size::Bytes;
use torus_client::status::load::{Load, milliseconds};
use torus_client::status::overview::Overview;
use torus_client::status::peers::Row as Peer;
use torus_client::status::problems::{Severity, problems};
use torus_client::text::percent;
use torus_metadata::{Activity, Volume};

use crate::report::cell;

const KEYS: &str = "Sort: i IOPS  t throughput  l latency  n name  f fill  s sync   Arrows  q quit";

pub(super) struct Content {
    pub(super) overview: Overview,
    pub(super) volumes: Vec<Volume>,
    pub(super) activity: Activity,
}

/// What the user has chosen.
#[derive(Default)]
pub(super) struct Screen {
    order: Order,
    is_by_sync: bool,
    skipped: usize,
}

/// The numbers are those of the columns.
#[derive(Clone, Copy, Default)]
enum Order {
    Name = 0,
    #[default]
    Iops = 1,
    Throughput = 2,
    Latency = 3,
}

impl Screen {
    pub(super) fn press(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char('n') => self.order = Order::Name,
            KeyCode::Char('i') => self.order = Order::Iops,
            KeyCode::Char('t') => self.order = Order::Throughput,
            KeyCode::Char('l') => self.order = Order::Latency,
            KeyCode::Char(key @ ('f' | 's')) => self.is_by_sync = key == 's',
            KeyCode::Down => self.skipped += 1,
            KeyCode::Up => self.skipped = self.skipped.saturating_sub(1),
            _ => {}
        }
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>, content: &Result<Content, Failure>) {
        let wrapped = |text: String| Paragraph::new(text).wrap(Wrap { trim: true });
        let content = match content {
            Ok(content) => content,
            Err(failure) => return frame.render_widget(wrapped(failure.line()), frame.area()),
        };
        let problems = problems(&content.overview);
        let worst = problems.iter().find(|it| it.severity > Severity::Notice);
        let health = format!(
            "The cluster is {}{}",
            Severity::of(&problems).health(),
            cell(worst.map(|it| format!(": {}", it.message)), ".")
        );
        let peers: Vec<_> = content.overview.store.iter().flat_map(|it| &it.peers.peers).collect();
        let (peers, hidden) = self.visible(peers, frame.area().height.into());
        let height = u16::try_from(peers.len() + 2).unwrap_or(u16::MAX);
        let areas =
            Layout::vertical([Length(2), Length(height), Fill(1), Length(1)]).split(frame.area());
        frame.render_widget(wrapped(health).bold(), areas[0]);
        frame.render_widget(self.peers(peers, &hidden), areas[1]);
        frame.render_widget(self.volumes(content), areas[2]);
        frame.render_widget(KEYS, areas[3]);
    }

    /// The peers that a screen of `lines` has room for, host by host, and the others. They get a third of it, or as
    /// much as those that have failed need.
    fn visible<'a>(
        &self,
        mut peers: Vec<&'a Peer>,
        lines: usize,
    ) -> (Vec<&'a Peer>, Vec<&'a Peer>) {
        match self.is_by_sync {
            true => peers.sort_by_key(|it| Reverse(sync(it))),
            false => {
                peers.sort_by(|a, b| fill(b).unwrap_or(0.0).total_cmp(&fill(a).unwrap_or(0.0)))
            }
        }
        peers.sort_by_key(|it| it.is_up());
        let failed = peers.iter().filter(|it| !it.is_up()).count();
        // The health, the heading, the line for the others, and the keys.
        let room = (lines / 3).saturating_sub(2).max(failed).min(lines.saturating_sub(5));
        let hidden = peers.split_off(room.min(peers.len()));
        let ranked = peers.clone();
        peers.sort_by_key(|it| ranked.iter().position(|first| first.host == it.host));
        (peers, hidden)
    }

    fn peers(&self, peers: Vec<&Peer>, hidden: &[&Peer]) -> Table<'static> {
        let row = |(it, name): (&Peer, String)| {
            vec![
                format!("{name}  {}", it.disk().unwrap_or_default()),
                it.state.to_string(),
                cell(it.size.map(Bytes), "?"),
                cell(fill(it).map(|it| format!("{it:.0}%")), "-"),
                milliseconds(sync(it)),
            ]
        };
        let others = match hidden.iter().filter(|it| !it.is_up()).count() {
            _ if hidden.is_empty() => None,
            0 => Some(format!("{} more, all up", hidden.len())),
            failed => Some(format!("{} more, {failed} of them failed", hidden.len())),
        };
        table(
            &["DISK", "STATE", "SIZE", "FILL", "SYNC MS"],
            3 + usize::from(self.is_by_sync),
            peers.iter().copied().zip(names(&peers)).map(row).chain(others.map(|text| vec![text])),
        )
    }

    fn volumes(&mut self, content: &Content) -> Table<'static> {
        let mut loads: Vec<_> =
            content.volumes.iter().map(|it| Load::of(it, &content.activity, None)).collect();
        loads.sort_by_key(|it| (!it.is_in_use(), it.name));
        match self.order {
            Order::Name => loads.sort_by_key(|it| it.name),
            Order::Iops => loads.sort_by(|a, b| b.iops.total_cmp(&a.iops)),
            Order::Throughput => loads.sort_by_key(|it| Reverse(it.bytes_per_second)),
            Order::Latency => loads.sort_by_key(|it| Reverse(it.latency_micros)),
        }
        self.skipped = self.skipped.min(loads.len().saturating_sub(1));
        let row = |it: &Load<'_>| {
            it.row([
                format!("{:.0}", it.iops),
                format!("{}/s", Bytes(it.bytes_per_second)),
                milliseconds(it.latency_micros),
                it.queue.to_string(),
                format!("{}%", it.throttled_percent),
            ])
        };
        table(
            &["VOLUME", "IOPS", "THROUGHPUT", "LATENCY MS", "QUEUE", "HELD"],
            self.order as usize,
            loads[self.skipped..].iter().map(row),
        )
    }
}

/// The names of peers that are sorted by host. Hosts with several are named once, before the IDs of their peers.
fn names(peers: &[&Peer]) -> Vec<String> {
    let hosts: Vec<_> = peers.chunk_by(|one, other| one.host == other.host).collect();
    if !(2..peers.len()).contains(&hosts.len()) {
        return peers.iter().map(|peer| peer.daemon.to_string()).collect();
    }
    let width =
        peers.iter().filter_map(|peer| peer.host.as_ref()).map(String::len).max().unwrap_or(0);
    let name = |(at, peer): (usize, &&Peer)| {
        let host = peer.host.as_deref().filter(|_| at == 0).unwrap_or_default();
        format!("{host:width$} {:>3}", peer.daemon.handle())
    };
    hosts.into_iter().flat_map(|host| host.iter().enumerate().map(name)).collect()
}

fn fill(peer: &Peer) -> Option<f64> {
    peer.used.zip(peer.size).map(|(used, size)| percent(used, size))
}

fn sync(peer: &Peer) -> Option<u64> {
    peer.work.as_ref().map(|work| work.sync_micros).filter(|micros| *micros > 0)
}

/// The first column has names, the others have figures. The heading of column `sorted` gets a star.
fn table(
    heading: &[&str],
    sorted: usize,
    rows: impl Iterator<Item = Vec<String>>,
) -> Table<'static> {
    let align = |(at, text): (usize, String)| {
        if at == 0 { Line::from(text) } else { Line::from(text).right_aligned() }
    };
    let row = |cells: Vec<String>| Row::new(cells.into_iter().enumerate().map(align));
    let mut names: Vec<_> = heading.iter().map(ToString::to_string).collect();
    names[sorted].push('*');
    let widths = (0..names.len()).map(|at| if at == 0 { Fill(1) } else { Length(11) });
    Table::new(rows.map(row), widths).header(row(names).reversed())
}

#[cfg(test)]
mod tests {
    use torus_client::metadata::handles;

    use super::*;

    #[test]
    fn a_host_is_named_once() {
        let store = torus_client::fixtures::cluster(2, "a* a b*").store.unwrap();
        let peers: Vec<_> = store.peers.peers.iter().collect();
        assert_eq!(names(&peers), ["a   1", "    2", "b   3"]);
    }

    #[test]
    fn failed_peers_are_never_hidden_and_hosts_stay_together() {
        let shown = |peers: &str, lines| {
            let store = torus_client::fixtures::cluster(3, peers).store.unwrap();
            let (shown, _) = Screen::default().visible(store.peers.peers.iter().collect(), lines);
            handles(shown.iter().map(|peer| &peer.daemon))
        };
        assert_eq!(shown("a* b* c* a b c a b c!", 24), "9, 3, 1, 4, 2, 5");
        assert_eq!(shown("a* b* c*! a b c! a b c!", 12), "3, 6, 9");
    }
}
