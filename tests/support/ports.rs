//! TCP ports that stay with one test while nothing listens on them: before its server starts, and after a kill.
//!
//! A socket that is bound but does not listen reserves its port. Linux then picks that port for no other socket, and
//! refuses connections to it. A server that names the port can still listen there, with the usual `SO_REUSEADDR`.

use std::{collections::VecDeque, io, net::SocketAddr, sync::Mutex};

use tokio::net::TcpSocket;

/// How many of the latest reservations are kept. Each takes a file descriptor.
const MAX_RESERVED: usize = 256;

/// Reserves a free port of the loopback interface, and returns its address.
pub(crate) fn reserved_addr() -> SocketAddr {
    reserve(0).unwrap()
}

/// Reserves a port, or fails if it is taken.
pub(crate) fn reserve(port: u16) -> io::Result<SocketAddr> {
    static RESERVED: Mutex<VecDeque<TcpSocket>> = Mutex::new(VecDeque::new());
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 1], port).into())?;
    socket.set_reuseaddr(true)?; // Only after binding, or two tests could reserve one port.
    let addr = socket.local_addr()?;
    // On other systems, the socket would keep the server out too.
    if cfg!(target_os = "linux") {
        let mut reserved = RESERVED.lock().unwrap();
        reserved.push_front(socket);
        reserved.truncate(MAX_RESERVED);
    }
    Ok(addr)
}
