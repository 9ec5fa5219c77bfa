//! Connections and their faults.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::Result;
use ottla_sim_os::{Control, LinkState, enter, simulate};

use crate::{advance, spawn_on};

const TIMEOUT: Duration = Duration::from_secs(20);

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn read_byte(mut stream: &TcpStream) -> Result<usize, ErrorKind> {
    stream.read(&mut [0]).map_err(|error| error.kind())
}

fn check_connections() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    assert_eq!(TcpListener::bind(address).unwrap_err().kind(), ErrorKind::AddrInUse);

    // More than any buffer holds, followed by a half-close.
    let client = connect(address)?;
    let (mut server, peer) = listener.accept()?;
    assert_eq!(peer, client.local_addr()?);

    let sent = Vec::from_iter(0..251).repeat(30_000);
    let mut received = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (&client).write_all(&sent).and_then(|()| client.shutdown(Shutdown::Write)).unwrap()
        });
        server.read_to_end(&mut received)
    })?;
    assert!(sent == received);

    server.write_all(b"x")?;
    drop(server);
    assert_eq!([read_byte(&client), read_byte(&client)], [Ok(1), Ok(0)]);

    // A close with unread data resets the connection.
    let mut client = connect(address)?;
    client.write_all(b"x")?;
    listener.accept()?.0.peek(&mut [0])?;
    assert_eq!([read_byte(&client), read_byte(&client)], [Err(ErrorKind::ConnectionReset), Ok(0)]);
    assert_eq!(client.write(b"x").unwrap_err().kind(), ErrorKind::BrokenPipe);

    // So does the close of a listener that has not accepted it.
    let client = connect(address)?;
    drop(listener);
    assert_eq!(read_byte(&client), Err(ErrorKind::ConnectionReset));
    Ok(())
}

#[test]
fn connections_behave_as_on_the_real_kernel() -> Result<()> {
    if enter()?.is_none() {
        check_connections()?;
    }
    simulate(6, check_connections)
}

/// Starts a server on host 1 that echoes one connection.
fn connect_to_echo_server() -> Result<(Child, TcpStream)> {
    let server = spawn_on(1, || {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        std::fs::write("address", listener.local_addr()?.to_string())?;

        let (mut stream, _) = listener.accept()?;
        while read_byte(&stream) != Ok(0) {
            stream.write_all(b"x")?;
        }
        Ok(())
    })?;

    advance(1);
    let client = connect(std::fs::read_to_string("address")?.parse()?)?;
    advance(1);
    Ok((server, client))
}

#[test]
fn partition_delays_data_and_a_rejecting_link_resets() -> Result<()> {
    simulate(3, || {
        let (_server, mut client) = connect_to_echo_server()?;

        Control::SetLink(1, 0, LinkState::Dropping).apply()?;
        client.write_all(b"x")?;
        assert_eq!(read_byte(&client), Err(ErrorKind::WouldBlock));
        assert_eq!(connect(client.peer_addr()?).unwrap_err().kind(), ErrorKind::TimedOut);

        Control::SetLink(1, 0, LinkState::Open).apply()?;
        advance(1000);
        assert_eq!(read_byte(&client), Ok(1));

        Control::SetLink(0, 1, LinkState::Rejecting).apply()?;
        assert_eq!(read_byte(&client), Err(ErrorKind::ConnectionReset));
        Ok(())
    })
}

#[test]
fn slow_link_delays_data_and_a_resetting_one_ends_the_connection() -> Result<()> {
    simulate(3, || {
        let (_server, mut client) = connect_to_echo_server()?;
        client.set_read_timeout(None)?;

        Control::SetLink(1, 0, LinkState::Slow).apply()?;
        let started = Instant::now();
        for _ in 0..20 {
            client.write_all(b"x")?;
            assert_eq!(read_byte(&client), Ok(1));
        }
        assert!(started.elapsed() > Duration::from_secs(1));

        Control::SetLink(1, 0, LinkState::Resetting).apply()?;
        let error = (0..500).find_map(|_| {
            client.write_all(b"x").unwrap();
            read_byte(&client).err()
        });
        assert_eq!(error, Some(ErrorKind::ConnectionReset));
        Ok(())
    })
}

#[test]
fn unacknowledged_data_times_out() -> Result<()> {
    simulate(1, || {
        let (_server, mut client) = connect_to_echo_server()?;

        Control::SetLink(0, 1, LinkState::Dropping).apply()?;
        client.write_all(b"x")?;
        advance(1000);

        assert_eq!(read_byte(&client), Err(ErrorKind::TimedOut));
        Ok(())
    })
}

#[test]
fn kill_closes_connections_and_the_port() -> Result<()> {
    simulate(3, || {
        let (mut server, client) = connect_to_echo_server()?;
        server.kill()?;

        assert_eq!(read_byte(&client), Ok(0));
        assert_eq!(connect(client.peer_addr()?).unwrap_err().kind(), ErrorKind::ConnectionRefused);
        Ok(())
    })
}

#[test]
fn power_cut_is_noticed_only_when_data_reaches_the_rebooted_host() -> Result<()> {
    simulate(3, || {
        let (_server, mut client) = connect_to_echo_server()?;

        Control::CutPower(1).apply()?;
        client.set_write_timeout(Some(TIMEOUT))?;
        assert_eq!(client.write_all(&vec![0; 5 << 20]).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert_eq!(read_byte(&client), Err(ErrorKind::WouldBlock));

        Control::SpawnOn(1).apply()?;
        assert_eq!(read_byte(&client), Err(ErrorKind::ConnectionReset));
        Ok(())
    })
}
