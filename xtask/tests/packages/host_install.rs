//! Tests of the archive and the Debian package, on a disposable copy of this machine that runs its own systemd.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{SmallDisk, TempDir};
use serde_json::json;

use crate::container::{Container, LaunchOptions, Network};
use crate::{capture_stdout, documented_commands, packages_dir, should_skip};

/// A stand-in for sudo, which may not be installed. The tests already run as root.
const SUDO: &str = r#"sudo() { if [ "$1" = -u ]; then user=$2; shift 2; runuser -u "$user" -- "$@"; else "$@"; fi; }"#;
/// The capabilities that systemd needs to start a sandboxed service. It gets no devices and cannot modify the kernel.
const CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD SETGID SETPCAP SETUID SYS_ADMIN SYS_CHROOT";

/// An overlay of the root file system that keeps all changes in memory.
struct Overlay(SmallDisk);

impl Drop for Overlay {
    fn drop(&mut self) {
        let _ =
            capture_stdout(Command::new("umount").arg("--lazy").arg(self.0.path().join("merged")));
    }
}

fn with_machine(test: impl Fn(&mut Container) -> Result<()>) -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }
    let (network, dir) = (Network::new(["machine"])?, TempDir::new("machine")?);
    let overlay = Overlay(SmallDisk::mount(dir.path(), 2048).context("failed to mount a tmpfs")?);
    // The script removes the host's services, so that none of them starts.
    let script = r#"mkdir upper scratch merged; mount -t overlay -o lowerdir=/,upperdir=upper,workdir=scratch overlay merged
        cp -R "$0" merged/downloads; cd merged; rm -rf etc/fstab etc/systemd/system/* lib/systemd/system/*.target.wants
        printf '[Unit]\nWants=systemd-journald.service\n' > etc/systemd/system/bare.target"#;
    capture_stdout(
        Command::new("sh").args(["-ec", script]).arg(packages_dir()?).current_dir(overlay.0.path()),
    )?;
    let command = ["/lib/systemd/systemd", "--unit=bare.target"].map(String::from).into();
    let mut spec = network.spec(&LaunchOptions {
        host: "machine".into(),
        command,
        ..LaunchOptions::default()
    })?;
    spec["root"] = json!({"path": overlay.0.path().join("merged")});
    let capabilities: Vec<_> = CAPABILITIES.split(' ').map(|name| format!("CAP_{name}")).collect();
    let process = &mut spec["process"];
    process["capabilities"] =
        json!({"bounding": capabilities, "effective": capabilities, "permitted": capabilities});
    process["user"] = json!({"uid": 0, "gid": 0});
    process["env"] = json!(["container=runc", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]);
    process["cwd"] = "/downloads".into();
    let mounts = spec["mounts"].as_array_mut().context("mounts")?;
    mounts.retain(|mount| mount["type"] != "cgroup");
    mounts.extend([("/run", "tmpfs"), ("/sys/fs/cgroup", "cgroup")].map(
        |(mount_point, kind)| json!({"destination": mount_point, "type": kind, "source": kind}),
    ));
    let mut machine = Container::start(&spec)?;
    machine.wait_for("systemctl is-active bare.target")?;
    test(&mut machine).with_context(|| machine.run_script("journalctl -n 40").unwrap_or_default())
}

#[test]
fn archive_install_produces_and_consumes_a_record() -> Result<()> {
    with_machine(|machine| {
        let stdout = machine
            .run_script(&format!("{SUDO}\n{}kill $!; wait $!", documented_commands("Archive")?))?;
        ensure!(stdout.ends_with("\nhello\n"), "{stdout}");
        machine.run_script("cd /usr/local; zgrep -i partitions share/man/man1/ottla-topic-create.1.gz
                    bash -n share/bash-completion/completions/ottla; lib/ottla/bin/kafka-topics.sh --version").map(drop)
    })
}

#[test]
fn the_debian_package_keeps_records_through_upgrade_and_removal() -> Result<()> {
    with_machine(|machine| {
        let commands = format!("{SUDO}\n{}", documented_commands("Debian and Ubuntu")?);
        let (install, read) = (
            commands.lines().take(2).collect::<Vec<_>>().join("\n"),
            commands.lines().last().context("docs/install.md has no Debian commands")?,
        );
        let stdout = machine.run_script(&commands)?;
        ensure!(stdout.ends_with("\nhello\n"), "{stdout}");
        let show_state = "systemctl show --value -p MainPID -p StatusText ottla";
        let initial_state = machine.run_script(show_state)?;
        ensure!(initial_state.contains("ready"), "{initial_state}");
        // systemd's exposure score for the service must be at most 2.4 out of 10; lower means better sandboxing.
        machine.run_script("systemd-analyze security --offline=true --threshold=24 /lib/systemd/system/ottla.service")?;

        machine.run_script(&format!(
            "echo num.partitions=7 >> /etc/ottla/server.properties; dpkg-deb -R ottla_*_{}.deb next
             sed -i 's/^Version:.*/Version: 99/' next/DEBIAN/control; dpkg-deb -Znone -b next; dpkg -i next.deb", crate::ARCHITECTURE
        ))?;
        assert_eq!(
            machine.run_script(show_state)?,
            initial_state,
            "an upgrade must not restart the node"
        );
        machine.run_script("systemctl kill --signal=KILL ottla")?;
        machine.wait_for("ottla config describe broker 1 --all | grep '^num.partitions *7'")?;
        assert_eq!(machine.run_script(read)?, "hello\n");

        machine.run_script("dpkg --purge ottla; test ! -e /etc/ottla; test -e /var/lib/ottla/data/.kafka_cleanshutdown")?;
        machine.run_script(&format!("{install}; systemctl start ottla"))?;
        assert_eq!(machine.run_script(read)?, "hello\n");
        Ok(())
    })
}
