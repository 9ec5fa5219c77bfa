//! A throwaway PostgreSQL server with logical decoding, run from Debian's unpacked packages.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};
use ottla_testkit::{Process, Signal, TempDir, free_port, peer_path, wait_until};

use super::{TIMEOUT, run};

/// PostgreSQL must not run as root, so a test that does runs it with this user and group id.
const UNPRIVILEGED_ID: u32 = 65534;

pub(super) struct Database {
    server: Option<Process>,
    port: u16,
    is_root: bool,
    dir: TempDir,
}

impl Database {
    pub(super) fn start() -> Result<Self> {
        let dir = TempDir::new("postgresql")?;
        // The unprivileged user may have no access to the peers directory.
        let files = peer_path("postgresql/.");
        run(Command::new("cp").arg("-R").arg(files).arg(dir.path()), "")?;
        let is_root = dir.path().metadata()?.uid() == 0;
        if is_root {
            std::os::unix::fs::chown(dir.path(), Some(UNPRIVILEGED_ID), Some(UNPRIVILEGED_ID))?;
        }
        let mut database = Self { server: None, port: free_port()?, is_root, dir };
        run(database.command("initdb").args(["--username=postgres", "--no-sync"]), "")?;
        let mut server = database.command("postgres");
        server.args(["--listen_addresses=127.0.0.1", "--unix_socket_directories="]);
        server.args(["--wal_level=logical", "--fsync=off", "--jit=off"]);
        let server = Process::start(&mut server, &database.dir.path().join("log"))?;
        let is_ready = || database.execute("SELECT 1", "").is_ok();
        wait_until("PostgreSQL to start", TIMEOUT, is_ready)
            .with_context(|| server.output_tail())?;
        database.server = Some(server);
        Ok(database)
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// The minor version is left out, because Debian replaces it with each security update.
    pub(super) fn major_version(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.path().join("data/PG_VERSION"))?.trim().to_owned())
    }

    pub(super) fn execute(&self, statement: &str, stdin: &str) -> Result<()> {
        let connection = ["--no-psqlrc", "--host=127.0.0.1", "--username=postgres"];
        run(self.command("psql").args(connection).args(["--command", statement]), stdin).map(drop)
    }

    fn command(&self, program: &str) -> Command {
        let dir = self.dir.path();
        let mut command = Command::new(dir.join("usr/lib/postgresql/15/bin").join(program));
        // Some packages install their libraries in /lib, others in /usr/lib.
        let libraries = ["lib", "usr/lib"]
            .map(|root| format!("{}/{root}/{}-linux-gnu", dir.display(), std::env::consts::ARCH));
        // The user's own `PG*` variables must not redirect the programs to another server.
        command.env_clear().env("LD_LIBRARY_PATH", libraries.join(":")).current_dir(dir);
        command.env("PGDATA", dir.join("data")).env("PGPORT", self.port.to_string());
        if self.is_root {
            command.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
        }
        command
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // Unlike SIGKILL, SIGQUIT also ends the server's child processes and frees its shared memory.
        if let Some(server) = &mut self.server
            && server.signal(Signal::QUIT).is_ok()
        {
            server.wait(TIMEOUT).ok();
        }
    }
}
