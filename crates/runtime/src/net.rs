//! Network abstraction for connecting and listening. Code that needs a connection is given a [`Net`], so that the
//! simulation can substitute a network that drops, delays and partitions.

use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::future::BoxFuture;
use semel_core::{
    id::{NodeId, Time},
    limits::LISTEN_BACKLOG,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpSocket, TcpStream},
    time::Instant,
};

/// A bidirectional byte stream.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A connection.
pub type Stream = Box<dyn Io>;

/// The identity in the certificate that the other end of a connection presented.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateIdentity {
    /// Its URI subject alternative names.
    pub uris: Vec<String>,
    /// Its DNS subject alternative names.
    pub names: Vec<String>,
    /// When the certificate expires.
    pub not_after: Time,
}

/// The node at the other end of a connection, as its certificate names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertifiedNode(pub NodeId);

/// Whether a request on a connection has presented a valid credential. Shared by the connection, its requests and the
/// connection guard.
#[derive(Debug, Default)]
pub struct Authenticated(AtomicBool);

impl Authenticated {
    /// Marks the connection as authenticated.
    pub fn prove(&self) {
        // Usually it is already set, so avoid the write.
        if !self.is_proven() {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the connection has authenticated.
    pub fn is_proven(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// When a connection reaches its maximum age. It then takes no new requests, and is closed soon afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retires(pub Instant);

/// A connection that was accepted.
pub struct Accepted {
    /// The byte stream.
    pub stream: Stream,
    /// The remote address.
    pub from: SocketAddr,
    /// The identity in the client's certificate, if it presented one.
    pub shown: Option<Arc<CertificateIdentity>>,
    /// The cluster node that the certificate names, if any.
    pub node: Option<CertifiedNode>,
    /// When the connection reaches its maximum age, if it has one. It is closed after a grace period.
    pub retires: Option<Retires>,
}

/// A network: opens outgoing connections and listeners.
pub trait Net: Send + Sync + 'static {
    /// Connects to `HOST:PORT`, with Nagle's algorithm disabled.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// Like `connect`, but also verifies that the other end is this node, if the transport can authenticate it.
    fn connect_to<'a>(&'a self, _node: NodeId, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.connect(address)
    }

    /// Binds `address`, or a free port if its port is 0. Connections may be refused until [`Listener::open`].
    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;
}

/// A bound port. Dropping it releases the port.
pub trait Listener: Send + Sync + 'static {
    /// Starts listening. Until then connections are refused, if the network supports that, so that a client of a node
    /// that is still reading its log fails over to another node immediately.
    ///
    /// # Errors
    /// The operating system's error, for example if another process has started listening on the address meanwhile.
    fn open(&self) -> io::Result<()> {
        Ok(())
    }

    /// Accepts the next connection, with Nagle's algorithm disabled, and returns it with its remote address.
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>>;

    /// Like `accept`, but also returns the connection's TLS identity and maximum age.
    fn accepted(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async move {
            let (stream, from) = self.accept().await?;
            Ok(Accepted { stream, from, shown: None, node: None, retires: None })
        })
    }

    /// The bound address.
    ///
    /// # Errors
    /// The operating system's error.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// The network of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNet {
    /// The source address for outgoing connections, if it is fixed.
    from: Option<IpAddr>,
}

impl TcpNet {
    /// Makes outgoing connections use the listening address as their source, unless it is a wildcard. On a multi-homed
    /// host, firewalls then see the same address in both directions.
    pub fn beside(listening: IpAddr) -> Self {
        Self { from: Some(listening).filter(|ip| !ip.is_unspecified()) }
    }

    async fn connect_from(&self, to: SocketAddr) -> io::Result<TcpStream> {
        // A loopback source address can only reach loopback.
        let fits = |from: &IpAddr| from.is_ipv4() == to.is_ipv4() && from.is_loopback() == to.ip().is_loopback();
        let Some(from) = self.from.filter(fits) else { return TcpStream::connect(to).await };
        let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.bind(SocketAddr::new(from, 0))?;
        socket.connect(to).await
    }
}

impl Net for TcpNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = crate::connect::to_any(address, |to| self.connect_from(to)).await?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            // A fixed port needs SO_REUSEADDR, because connections of the previous process may linger after a restart.
            // Port 0 is bound without it, or the kernel could pick a port that another process has bound but not opened
            // yet. It is set afterwards, because a restart will bind the same port as a fixed one.
            socket.set_reuseaddr(address.port() != 0)?;
            socket.bind(address)?;
            socket.set_reuseaddr(true)?;
            let address = socket.local_addr()?;
            Ok(Box::new(Taken { address, socket: Mutex::new(Some(socket)), listener: OnceLock::new() })
                as Box<dyn Listener>)
        })
    }
}

/// A bound socket, which becomes a listener when it is opened.
struct Taken {
    address: SocketAddr,
    socket: Mutex<Option<TcpSocket>>,
    listener: OnceLock<TcpListener>,
}

impl Listener for Taken {
    fn open(&self) -> io::Result<()> {
        let mut socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(socket) = socket.take() {
            let _ = self.listener.set(socket.listen(LISTEN_BACKLOG)?);
        }
        Ok(())
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            self.open()?;
            let closed = || io::Error::new(io::ErrorKind::NotConnected, "it could not be opened");
            Listener::accept(self.listener.get().ok_or_else(closed)?).await
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl Listener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = TcpListener::accept(self).await?;
            // If this fails the socket is broken, and the first read will report that.
            let _ = stream.set_nodelay(true);
            Ok((Box::new(stream) as Stream, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

/// Whether `HOST:PORT` is a wildcard such as `0.0.0.0:7171`, which can be listened on but names no machine.
pub fn is_wildcard(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().to_canonical().is_unspecified())
}

/// `address`, with the host of `other` in place of a wildcard. None if `other` has no usable host either.
pub fn without_wildcard(address: &str, other: &str) -> Option<String> {
    if !is_wildcard(address) {
        return Some(address.to_owned());
    }
    let ((host, _), (_, port)) = (other.rsplit_once(':')?, address.rsplit_once(':')?);
    (!is_wildcard(other)).then(|| format!("{host}:{port}"))
}

/// The key for per-address limits: an IPv4 address, or an IPv6 /64 prefix, since one client usually has a whole /64.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_arrive_at_the_other_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let net = TcpNet::default();
        let (accepted, connected) = tokio::join!(Listener::accept(&listener), net.connect(&address));
        let ((mut there, from), mut here) = (accepted.unwrap(), connected.unwrap());
        assert!(from.ip().is_loopback());
        here.write_all(b"once").await.unwrap();
        let mut read = [0; 4];
        there.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"once");
        drop(listener);
        assert!(net.connect(&address).await.is_err());
    }

    #[tokio::test]
    async fn a_bound_port_refuses_connections_until_it_is_opened() {
        let net = TcpNet::default();
        let listener = net.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let refused = net.connect(&address.to_string()).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        listener.open().unwrap();
        assert_eq!(net.listen(address).await.err().unwrap().kind(), io::ErrorKind::AddrInUse);
        let address = address.to_string();
        let (accepted, connected) = tokio::join!(listener.accept(), net.connect(&address));
        assert!(accepted.is_ok() && connected.is_ok());
    }

    #[tokio::test]
    async fn only_one_of_two_sockets_bound_to_an_address_can_listen() {
        let net = TcpNet::default();
        let first = net.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = first.local_addr().unwrap();
        drop(first);
        let (one, other) = (net.listen(address).await.unwrap(), net.listen(address).await.unwrap());
        one.open().unwrap();
        assert_eq!(other.open().unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert!(other.accept().await.is_err());
    }

    #[tokio::test]
    async fn a_connection_comes_from_the_address_that_is_listened_on() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let other: IpAddr = [127, 0, 0, 2].into();
        for (net, seen) in
            [(TcpNet::beside(other), other), (TcpNet::beside([0, 0, 0, 0].into()), [127, 0, 0, 1].into())]
        {
            let (accepted, connected) = tokio::join!(Listener::accept(&listener), net.connect(&address));
            connected.unwrap();
            assert_eq!(accepted.unwrap().1.ip(), seen);
        }
    }
}
