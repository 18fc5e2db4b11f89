//! A local channel without Unix sockets: TCP on the loopback address.
//!
//! Every user of the machine can connect to such a port. So a private file has the port and two secrets, as `PORT KNOCK ANSWER`, the
//! secrets in hexadecimal digits. The client sends the 32 bytes of the first one. The listener answers with the second one, and so
//! proves that no other program has taken its port.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use blake3::Hash;

/// Maximum number of connections that have not sent the secret yet. A new one displaces the oldest.
const STRANGERS_MAX: usize = 64;

/// Maximum time for the listener's answer.
const PATIENCE: Duration = Duration::from_secs(20);

/// The end of a channel that waits for connections.
pub(crate) struct Listener {
    socket: TcpListener,
    /// Hashes are compared in constant time.
    knock: Hash,
    answer: Hash,
    strangers: VecDeque<TcpStream>,
}

impl Listener {
    /// Listens, and writes the new file that admits clients.
    pub(crate) fn bind(path: &Path) -> io::Result<Listener> {
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_nonblocking(true)?;
        let secret = || {
            let random = libp2p::identity::ed25519::SecretKey::generate();
            blake3::hash(random.as_ref())
        };
        let (port, knock, answer) = (socket.local_addr()?.port(), secret(), secret());
        super::private_file(path)?.write_all(format!("{port} {knock} {answer}").as_bytes())?;
        Ok(Listener { socket, knock, answer, strangers: VecDeque::new() })
    }

    /// A client that has sent the secret, if one is here.
    pub(crate) fn try_accept(&mut self) -> io::Result<Option<TcpStream>> {
        for _ in 0..STRANGERS_MAX / 2 {
            let Ok((stranger, _)) = self.socket.accept() else { break };
            stranger.set_nonblocking(true)?;
            self.strangers.push_back(stranger);
        }
        self.strangers.drain(..self.strangers.len().saturating_sub(STRANGERS_MAX));
        let mut knock = [0; blake3::OUT_LEN];
        for _ in 0..self.strangers.len() {
            let Some(mut stranger) = self.strangers.pop_front() else { break };
            match stranger.peek(&mut knock) {
                Ok(blake3::OUT_LEN) if self.knock == knock => {
                    stranger.set_nonblocking(false)?;
                    stranger.set_nodelay(true)?;
                    let greeted = stranger.read_exact(&mut knock);
                    if greeted.and_then(|()| stranger.write_all(self.answer.as_bytes())).is_ok() {
                        return Ok(Some(stranger));
                    }
                }
                Ok(1..blake3::OUT_LEN) => self.strangers.push_back(stranger),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.strangers.push_back(stranger);
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

/// Connects to the listener that has written this text into its file.
pub(super) fn connect_to(text: &str) -> io::Result<TcpStream> {
    let parse = || match Vec::from_iter(text.split(' '))[..] {
        [port, knock, answer] => Some((
            port.parse::<u16>().ok()?,
            knock.parse::<Hash>().ok()?,
            answer.parse::<Hash>().ok()?,
        )),
        _ => None,
    };
    let (port, knock, answer) = parse().ok_or(ErrorKind::ConnectionRefused)?;
    let (mut stream, mut heard) =
        (TcpStream::connect((Ipv4Addr::LOCALHOST, port))?, [0; blake3::OUT_LEN]);
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let greeted = stream.write_all(knock.as_bytes()).and_then(|()| stream.read_exact(&mut heard));
    if greeted.is_err() || answer != heard {
        return Err(ErrorKind::ConnectionRefused.into());
    }
    stream.set_read_timeout(None).map(|()| stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets a client connect with this text. Returns whether the listener has admitted it, and whether it has trusted the listener.
    fn meet(listener: &mut Listener, text: String) -> (bool, bool) {
        let client = std::thread::spawn(move || connect_to(&text).is_ok());
        let mut is_admitted = false;
        while !client.is_finished() {
            is_admitted |= listener.try_accept().unwrap().is_some();
            std::thread::yield_now();
        }
        (is_admitted, client.join().unwrap())
    }

    #[test]
    fn both_ends_need_the_file_and_silent_strangers_hold_nobody_up() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("channel");
        let mut listener = Listener::bind(&path).unwrap();
        let (text, other) = (std::fs::read_to_string(&path).unwrap(), "0".repeat(64));
        let address = listener.socket.local_addr().unwrap();
        let strangers = (0..STRANGERS_MAX + 8).map(|_| TcpStream::connect(address).unwrap());
        let _strangers = Vec::from_iter(strangers);
        let [knock, answer] = [listener.knock, listener.answer].map(|secret| secret.to_string());
        assert_eq!(meet(&mut listener, text.replace(&knock, &other)), (false, false));
        assert_eq!(meet(&mut listener, text.replace(&answer, &other)), (true, false));
        assert_eq!(meet(&mut listener, "7 short".into()), (false, false));
        assert_eq!(meet(&mut listener, text), (true, true));
        assert!(listener.strangers.len() <= STRANGERS_MAX);
    }
}
