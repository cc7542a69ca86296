//! A network device that returns every packet after a delay. Unlike `tc netem`, it needs no optional kernel module.

use std::fs::OpenOptions;
use std::io::{self, Read as _, Write as _};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// `_IOW('T', 202, int)`.
const TUNSETIFF: rustix::ioctl::Opcode = 0x4004_54ca;
/// `IFF_TUN | IFF_NO_PI`: bare IP packets.
const FLAGS: u16 = 0x1001;

/// Creates the device in this network namespace. It exists until the process ends.
pub fn create(name: &str, delay: Duration) -> io::Result<()> {
    let mut input = OpenOptions::new().read(true).write(true).open("/dev/net/tun")?;
    // A `struct ifreq` has a name of 16 bytes, and then the flags.
    let mut request = [0; 40];
    request[..15][..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&FLAGS.to_ne_bytes());
    // SAFETY: the call reads and writes one `struct ifreq`, which has at most 40 bytes, and keeps no pointer.
    unsafe {
        let attach = rustix::ioctl::Updater::<TUNSETIFF, [u8; 40]>::new(&mut request);
        rustix::ioctl::ioctl(&input, attach)?;
    }
    let (mut output, (hold, held)) = (input.try_clone()?, mpsc::channel());
    thread::spawn(move || {
        let mut packet = vec![0; 1 << 16];
        while let Ok(length) = input.read(&mut packet) {
            let _ = hold.send((Instant::now() + delay, packet[..length].to_vec()));
        }
    });
    thread::spawn(move || {
        for (due, packet) in held {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            // TCP repeats a packet that the kernel does not take.
            let _ = output.write(&packet);
        }
    });
    Ok(())
}
