//! Tests of the archive and the Debian package, on a disposable copy of this machine that runs its own systemd.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{SmallDisk, TempDir, peers_dir};
use serde_json::json;

use crate::container::{Container, LaunchOptions, Network};
use crate::{
    ARCHITECTURE, INSTALL_PAGE, capture_stdout, documented_commands, packages_dir, shell_block,
    should_skip,
};

/// A stand-in for sudo, which may not be installed. The tests already run as root.
const SUDO: &str = r#"sudo() { if [ "$1" = -u ]; then user=$2; shift 2; runuser -u "$user" -- "$@"; else "$@"; fi; }"#;
/// The capabilities that systemd needs to start a sandboxed service. It gets no devices and cannot modify the kernel.
const CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD SETGID SETPCAP SETUID SYS_ADMIN SYS_CHROOT";
const LINTIAN_CHECKS: &str = "conffiles,control-files,debian/changelog,debian/copyright,fields/mail-address,\
                              fields/required,maintainer-scripts/systemctl,md5sums,scripts,systemd";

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
    with_machine_on(&Network::new(["machine"])?, "machine", test)
}

fn with_machine_on(
    network: &Network,
    host: &str,
    test: impl FnOnce(&mut Container) -> Result<()>,
) -> Result<()> {
    let dir = TempDir::new("machine")?;
    let overlay = Overlay(SmallDisk::mount(dir.path(), 2048).context("failed to mount a tmpfs")?);
    // The script removes the host's services, so that none of them starts, and the policy with which container images
    // keep packages from starting and stopping services. It also disables the slow indexing of man pages.
    let script = r#"mkdir upper scratch merged; mount -t overlay -o lowerdir=/,upperdir=upper,workdir=scratch overlay merged
        cp -R "$0" merged/downloads; cd merged; rm -rf etc/fstab etc/systemd/system/* lib/systemd/system/*.target.wants
        rm -f usr/sbin/policy-rc.d var/lib/man-db/auto-update
        printf '[Unit]\nWants=systemd-journald.service\n' > etc/systemd/system/bare.target"#;
    capture_stdout(
        Command::new("sh").args(["-ec", script]).arg(packages_dir()?).current_dir(overlay.0.path()),
    )?;
    let command = ["/lib/systemd/systemd", "--unit=bare.target"].map(String::from).into();
    let mut spec =
        network.spec(&LaunchOptions { host: host.into(), command, ..LaunchOptions::default() })?;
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

/// Returns the documented command that installs the Debian package, preceded by the definition of `sudo`.
fn install_command() -> Result<String> {
    let commands = documented_commands("Debian and Ubuntu")?;
    Ok(format!("{SUDO}\n{}", commands.lines().next().context("no Debian commands")?))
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
            install_command()?,
            commands.lines().last().context("docs/start/install.md has no Debian commands")?,
        );
        let stdout = machine.run_script(&commands)?;
        ensure!(stdout.ends_with("\nhello\n"), "{stdout}");
        let show_state = "systemctl show --value -p MainPID -p StatusText ottla";
        let initial_state = machine.run_script(show_state)?;
        ensure!(initial_state.contains("ready"), "{initial_state}");
        assert_eq!(machine.run_script("systemd-analyze verify --man=no ottla.service 2>&1")?, "");
        // systemd's exposure score for the service must be at most 2.4 out of 10; lower means better sandboxing.
        machine.run_script("systemd-analyze security --offline=true --threshold=24 /lib/systemd/system/ottla.service")?;

        machine.run_script(&format!(
            "echo num.partitions=7 >> /etc/ottla/server.properties; dpkg-deb -R ottla_*_{}.deb next
             sed -i 's/^Version:.*/Version: 99/' next/DEBIAN/control; dpkg-deb -Znone -b next; dpkg -i next.deb", ARCHITECTURE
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

#[test]
fn lintian_reports_no_errors_or_warnings() -> Result<()> {
    if should_skip("lintian") {
        return Ok(());
    }
    let package = format!("ottla_{}_{ARCHITECTURE}.deb", env!("CARGO_PKG_VERSION"));
    let usr = peers_dir().join("lintian/usr");
    let libraries = usr.join(format!("lib/{}-linux-gnu", std::env::consts::ARCH));
    let modules = [usr.join("share/perl5"), libraries.join("perl5/5.36")];
    let mut lintian = Command::new(usr.join("bin/lintian"));
    lintian.env("PERL5LIB", std::env::join_paths(modules)?).env("LD_LIBRARY_PATH", libraries);
    // The checks of the binary and the man pages take minutes.
    lintian.args(["--fail-on=error,warning", "--check-part", LINTIAN_CHECKS]);
    capture_stdout(lintian.arg(packages_dir()?.join(package))).map(drop)
}

/// Installs the Debian package, with almost no pause between restarts and with these additional `[Unit]` settings.
fn install_with_fast_restarts(machine: &Container, settings: &str) -> Result<()> {
    let script = format!(
        r"{}; cp /etc/ottla/server.properties original; mkdir /etc/systemd/system/ottla.service.d
          printf '[Unit]\n{settings}\n[Service]\nRestartSec=10ms\n' > /etc/systemd/system/ottla.service.d/fast.conf
          systemctl daemon-reload",
        install_command()?
    );
    machine.run_script(&script).map(drop)
}

#[test]
fn the_service_outlasts_a_late_disk() -> Result<()> {
    with_machine(|machine| {
        install_with_fast_restarts(machine, "")?;
        // 360 starts that are 5 seconds apart take 30 minutes. One start a minute stays below the limit.
        machine.run_script("grep -x RestartSec=5s /lib/systemd/system/ottla.service")?;
        let limit = "systemctl show -p StartLimitIntervalUSec -p StartLimitBurst ottla | sort";
        assert_eq!(machine.run_script(limit)?, "StartLimitBurst=360\nStartLimitIntervalUSec=1h\n");
        machine.run_script(&format!(
            r#"{SUDO}
            sudo -u ottla ottla storage format -c /etc/ottla/server.properties -t "$(ottla storage random-uuid)" --standalone
            mv /var/lib/ottla/data /var/lib/ottla/late; install -d -o ottla /var/lib/ottla/data
            systemctl start --no-block ottla"#
        ))?;
        machine.wait_for("test $(systemctl show --value -p NRestarts ottla) -gt 20")?;
        machine.run_script("mount --bind /var/lib/ottla/late /var/lib/ottla/data")?;
        machine.wait_for("systemctl is-active ottla")
    })
}

#[test]
fn config_errors_do_not_restart_forever() -> Result<()> {
    with_machine(|machine| {
        install_with_fast_restarts(machine, "StartLimitBurst=4")?;
        for (mistake, exit_code, restarts) in [
            ("echo num.partitions=many >> server.properties", 2, 0),
            ("chmod 600 server.properties", 6, 0),
            ("sed -i s/127.0.0.1:9092/192.0.2.200:9092/ server.properties", 7, 4),
            (": the directory is not formatted", 1, 4),
        ] {
            machine.run_script(&format!(
                "install -m 644 original /etc/ottla/server.properties; cd /etc/ottla; {mistake}
                 systemctl start --no-block ottla"
            ))?;
            machine.wait_for("systemctl is-failed ottla")?;
            let show =
                |name| machine.run_script(&format!("systemctl show --value -p {name} ottla"));
            assert_eq!(show("ExecMainStatus")?, format!("{exit_code}\n"), "{mistake}");
            assert_eq!(show("NRestarts")?, format!("{restarts}\n"), "{mistake}");
            machine.run_script("systemctl reset-failed ottla")?;
        }
        Ok(())
    })
}

#[test]
fn three_hosts_form_a_cluster_and_boot_without_a_quorum() -> Result<()> {
    if should_skip("containers") {
        return Ok(());
    }
    let hosts = ["one.example", "two.example", "three.example"];
    let (network, install) = (Network::new(hosts)?, install_command()?);
    let block = |index| shell_block(INSTALL_PAGE, "A cluster on Debian and Ubuntu", index);
    with_machine_on(&network, hosts[0], |first| {
        first.run_script(&install)?;
        let ids = first.run_script(&block(0)?)?;
        let set_up = |machine: &Container, id: usize| {
            let host = hosts[id - 1];
            machine.run_script(&format!(
                "{install}\n{ids}NODE_ID={id} NODE_HOST={host}\n{}",
                block(1)?
            ))
        };
        set_up(first, 1)?;
        first.run_script("timeout 30 systemctl start multi-user.target")?;
        first.wait_for("systemctl status ottla | grep 'waiting for the controllers'")?;
        with_machine_on(&network, hosts[1], |second| {
            set_up(second, 2)?;
            with_machine_on(&network, hosts[2], |third| {
                set_up(third, 3)?;
                first.wait_for(
                    "systemctl is-active ottla; ottla cluster health | grep '^healthy: 3 brokers'",
                )
            })
        })
    })
}

#[test]
fn the_service_starts_from_generated_security_configs() -> Result<()> {
    with_machine(|machine| {
        let page = include_str!("../../../docs/operate/security.md");
        let documented = shell_block(page, "Generating a secure configuration", 1)?;
        machine.run_script(&install_command()?)?;
        let report = machine.run_script("ottla security init /etc/ottla/secure --days 90d")?;
        let commands = report.lines().filter(|line| line.starts_with("  sudo "));
        let start: String = commands.map(|line| format!("{}\n", line.trim())).collect();
        let cluster_id = start.split(' ').skip_while(|word| *word != "-t").nth(1);
        let cluster_id = cluster_id.with_context(|| report.clone())?;
        assert_eq!(start.replace(cluster_id, "\"$CLUSTER_ID\""), documented);
        machine.run_script(&format!("{SUDO}\n{start}"))?;
        machine.wait_for("systemctl is-active ottla")?;
        machine.run_script(
            "ottla topic create orders --command-config /etc/ottla/secure/user-admin/client.properties
             test -e /var/lib/ottla/node-1/meta.properties",
        ).map(drop)
    })
}
