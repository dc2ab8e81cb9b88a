//! A network that misbehaves, for kernels without netem.
//!
//! Each host is a network namespace with one TUN device, and threads carry the packets between them. The namespaces
//! have neither names nor a way out, so labs can run side by side.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;

use crate::{Random, Stopwatch, run, tool};

const OWN_NAMESPACE: &str = "/proc/thread-self/ns/net";
/// A full link queues this much, and drops the rest.
const BUFFER: Duration = Duration::from_millis(50);

/// What a path does to packets, in both directions.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    RoundTrip(Duration),
    LossPercent(u64),
    /// Larger packets vanish without ICMP, as on a switch port that lacks jumbo frames.
    Mtu(usize),
    /// All such paths from one host share this speed.
    Mbit(u32),
    Cut,
    /// It is cut for this long, and works for as long.
    Flapping(Duration),
}

type Faults = Arc<Mutex<BTreeMap<(u8, u8), Fault>>>;

#[derive(Debug)]
pub struct Wire {
    namespaces: BTreeMap<u8, File>,
    faults: Faults,
}

impl Wire {
    /// Connects the hosts from 1 to `last`.
    pub(super) fn create(last: u8) -> Self {
        let hosts = (1..=last).map(|host| {
            let (namespace, port) =
                thread::spawn(move || create_host(host)).join().expect("a host");
            ((host, namespace), (host, Arc::new(port)))
        });
        let (namespaces, ports): (_, BTreeMap<_, _>) = hosts.unzip();
        let faults = Faults::default();
        for host in 1..=last {
            let (ports, faults) = (ports.clone(), Arc::clone(&faults));
            thread::spawn(move || carry_from(host, &ports, &faults));
        }
        Self { namespaces, faults }
    }

    /// The sockets and programs of `work` belong to this host.
    pub fn on<T>(&self, host: u8, work: impl FnOnce() -> T) -> T {
        let home = File::open(OWN_NAMESPACE).expect("a namespace");
        enter(&self.namespaces[&host]);
        let result = work();
        enter(&home);
        result
    }

    pub fn spoil_path(&self, one: u8, other: u8, fault: Fault) {
        self.faults
            .lock()
            .expect("no panic")
            .extend([((one, other), fault), ((other, one), fault)]);
    }

    /// Spoils the paths from a host to all others.
    pub fn spoil_link(&self, host: u8, fault: Fault) {
        self.namespaces.keys().for_each(|other| self.spoil_path(host, *other, fault));
    }

    /// Spoils only what a host sends.
    pub fn spoil_uplink(&self, host: u8, fault: Fault) {
        let paths = self.namespaces.keys().map(|other| ((host, *other), fault));
        self.faults.lock().expect("no panic").extend(paths);
    }

    pub fn mend(&self) {
        self.faults.lock().expect("no panic").clear();
    }
}

pub fn ip(host: u8) -> String {
    format!("10.77.0.{host}")
}

fn enter(namespace: &File) {
    // SAFETY: the call takes no pointers.
    Errno::result(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) }).expect("root");
}

/// Moves this thread into a new namespace, which has only loopback.
pub(crate) fn enter_new_network() {
    // SAFETY: the call takes no pointers.
    Errno::result(unsafe { libc::unshare(libc::CLONE_NEWNET) }).expect("root");
    run(&tool("ip"), "link set lo up".split(' '), Duration::from_secs(60)).success();
}

/// Moves this thread into a new namespace. Returns that, and its TUN device.
fn create_host(host: u8) -> (File, File) {
    enter_new_network();
    let port = File::options().read(true).write(true).open("/dev/net/tun").expect("the TUN driver");
    // SAFETY: zeros are a valid `ifreq`, which is what TUNSETIFF takes. Without a name, the device is tun0.
    let created = unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_ifru.ifru_flags =
            (libc::IFF_TUN | libc::IFF_NO_PI).try_into().expect("16 bits");
        libc::ioctl(port.as_raw_fd(), libc::TUNSETIFF, &raw mut request)
    };
    Errno::result(created).expect("a TUN device");
    let address = format!("address add {}/24 dev tun0", ip(host));
    for line in [&address, "link set tun0 up txqueuelen 10000"] {
        run(&tool("ip"), line.split(' '), Duration::from_secs(60)).success();
    }
    // The default differs between machines, and a namespace may always choose this one.
    std::fs::write("/proc/sys/net/ipv4/tcp_congestion_control", "reno").expect("a sysctl");
    (File::open(OWN_NAMESPACE).expect("a namespace"), port)
}

fn carry_from(from: u8, ports: &BTreeMap<u8, Arc<File>>, faults: &Faults) {
    let (clock, mut random) = (Stopwatch::start(), Random(from.into()));
    let (mut buffer, mut busy_until, mut lines) = ([0; 2000], Duration::ZERO, BTreeMap::new());
    while let Ok(length) = ports[&from].as_ref().read(&mut buffer) {
        // The last byte of the destination (RFC 791).
        let (packet, is_ipv4, to) = (&buffer[..length], buffer[0] >> 4 == 4, buffer[19]);
        let Some(port) = ports.get(&to).filter(|_| is_ipv4) else { continue };
        let (fault, now) =
            (faults.lock().expect("no panic").get(&(from, to)).copied(), clock.elapsed());
        let due = match fault {
            Some(Fault::Cut) => continue,
            Some(Fault::LossPercent(percent)) if random.within(0..100) < percent => continue,
            Some(Fault::Mtu(bytes)) if length > bytes => continue,
            Some(Fault::Flapping(time)) if now.as_millis() / time.as_millis() % 2 == 1 => continue,
            Some(Fault::Mbit(_)) if busy_until > now + BUFFER => continue,
            Some(Fault::Mbit(mbit)) => {
                busy_until = busy_until.max(now) + Duration::from_micros(8 * length as u64) / mbit;
                busy_until
            }
            Some(Fault::RoundTrip(time)) => now + time / 2,
            _ => {
                drop(port.as_ref().write(packet));
                continue;
            }
        };
        let line = lines.entry(to).or_insert_with(|| delay_line(Arc::clone(port), clock));
        drop(line.send((due, packet.to_vec())));
    }
}

/// Delivers packets in their order, each when it is due.
#[expect(clippy::disallowed_methods, reason = "the delay is the purpose")]
fn delay_line(port: Arc<File>, clock: Stopwatch) -> Sender<(Duration, Vec<u8>)> {
    let (line, packets) = channel::<(Duration, Vec<u8>)>();
    thread::spawn(move || {
        for (due, packet) in packets {
            thread::sleep(due.saturating_sub(clock.elapsed()));
            drop(port.as_ref().write(&packet));
        }
    });
    line
}
