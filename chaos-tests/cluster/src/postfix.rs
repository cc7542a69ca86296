//! A private Postfix that delivers to gateways by LMTP. It needs root and a network of the test's own.
//!
//! Its machine also has a gateway as its milter, and the upkeep service, so that its queue is in the spool.

use std::fs::{self, Permissions};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use certificates::authority::TlsFiles;
use tempfile::TempDir;
use testkit::process::TestProcess;
use testkit::scratch;

use crate::front::{WEB, Wire};
use crate::gateway::GatewayProcess;
use crate::secured::{CALM, Secured};
use crate::{ask, wait};

/// Where it accepts mail.
pub const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 25);

const SERVICES: &str = "127.0.0.1:25 inet n - n - - smtpd\nqmgr unix n - n 300 1 qmgr\n\
    cleanup unix n - n - 0 cleanup\nrewrite unix - - n - - trivial-rewrite\n\
    bounce unix - - n - 0 bounce\ndefer unix - - n - 0 bounce\ntrace unix - - n - 0 bounce\n\
    flush unix n - n - 0 flush\nproxymap unix - - n - - proxymap\nscache unix - - n - 1 scache\n\
    smtp unix - - n - - smtp\nlmtp unix - - n - - lmtp\nretry unix - - n - - error\n\
    error unix - - n - - error\nshowq unix n - n - - showq\npostlog unix-dgram n - n - 1 postlogd\n";

/// Dropping it ends all its processes.
pub struct Postfix {
    _process: TestProcess,
    _milter: GatewayProcess,
    folder: TempDir,
}

impl Postfix {
    /// Mail for example.org goes to the first gateway that accepts it, and all other mail to `relay`.
    pub fn start(
        cluster: &Secured,
        gateways: &[SocketAddr],
        relay: SocketAddr,
    ) -> anyhow::Result<Self> {
        let folder = scratch::folder("holdfast-postfix-")?;
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755))?;
        let milter = start_milter(cluster, folder.path())?;
        let root = folder.path().display();
        let gateways = Vec::from_iter(gateways.iter().map(|it| format!("inet:{it}"))).join(",");
        let settings = format!(
            "compatibility_level = 3.6\nmyhostname = mx.example.org\nmydestination =\nalias_maps =\n\
             queue_directory = {root}/queue\ndata_directory = {root}/data\n\
             maillog_file = {root}/mail.log\nmaillog_file_prefixes = {root}\n\
             inet_protocols = ipv4\nmynetworks = 127.0.0.0/8\nlocal_header_rewrite_clients =\n\
             smtpd_peername_lookup = no\nsmtp_dns_support_level = disabled\nrelayhost = [{}]:{}\n\
             virtual_mailbox_domains = example.org\nvirtual_transport = lmtp:{gateways}\n\
             virtual_mailbox_maps = socketmap:unix:holdfast/lookup:recipient\n\
             lmtp_send_xforward_command = yes\nenable_long_queue_ids = yes\nin_flow_delay = 0\n\
             queue_run_delay = 2s\nminimal_backoff_time = 2s\nmaximal_backoff_time = 4s\n",
            relay.ip(),
            relay.port()
        );
        fs::write(folder.path().join("main.cf"), settings)?;
        fs::write(folder.path().join("master.cf"), SERVICES)?;
        let mut command = Command::new("unshare");
        let script = r#"postfix check || exit; "$(postconf -h daemon_directory)/master" -d &
            "$0" upkeep --cluster "$MAIL_CONFIG""#;
        command.args(["--pid", "--kill-child", "sh", "-c", script]);
        command.arg(cluster.bins().join("dagctl")).env("MAIL_CONFIG", folder.path());
        let postfix = Self { _process: TestProcess::start(command)?, _milter: milter, folder };
        let has_queue = |status: &serde_json::Value| !status["queues"][0].is_null();
        ask::wait_for(cluster, "the spool knows the queue", CALM, has_queue)?;
        wait::for_success(CALM, || Wire::connect(ADDRESS.ip(), ADDRESS.port())).map(|_| postfix)
    }

    /// The lines of its log about mail that it has given up.
    pub fn bounces(&self) -> anyhow::Result<Vec<String>> {
        let log = fs::read_to_string(self.folder.path().join("mail.log"))?;
        Ok(log.lines().filter(|it| it.contains("status=bounced")).map(str::to_owned).collect())
    }
}

/// Starts the gateway of the machine whose files are below `root`.
fn start_milter(cluster: &Secured, root: &Path) -> anyhow::Result<GatewayProcess> {
    let sockets = root.join("queue/holdfast");
    let install = Command::new("install").args(["-dm2750", "-gpostfix"]).arg(&sockets).status()?;
    ensure!(install.success(), "cannot create {sockets:?}");
    let folder = root.join("etc/holdfast");
    fs::create_dir_all(&folder)?;
    fs::create_dir_all(root.join("run/holdfast"))?;
    let servers = cluster.nodes().iter().filter(|node| !node.witness);
    let nodes: Vec<String> = servers.map(|node| node.clients.to_string()).collect();
    let TlsFiles { authority, certificate, key } = cluster.files("gateway");
    let host = ADDRESS.ip();
    let settings = format!(
        "nodes = {nodes:?}\ninsecure = true\nauth.directory = true\n\
         listen = {{ lmtp = '{host}:1024', web = '{host}:{WEB}' }}\npostfix.directory = {sockets:?}\n\
         [nodes_tls]\nauthority = {authority:?}\ncertificate = {certificate:?}\nkey = {key:?}\n"
    );
    let mut gateway = GatewayProcess::prepare(cluster.bins(), &folder, host, &settings)?;
    // The upkeep service recognises the gateway by this file and this argument.
    let script = r#"echo $$ >"$0/run/holdfast/holdfast-front.pid"
        exec "$1" --config "$0/etc/holdfast/front.toml""#;
    gateway.through = vec!["sh".into(), "-c".into(), script.into(), root.into()];
    gateway.start().map(|()| gateway)
}

/// Hands Postfix a message, which must end with a line end.
pub fn send(to: &str, message: &str) -> anyhow::Result<()> {
    let mut wire = Wire::connect(ADDRESS.ip(), ADDRESS.port())?;
    wire.codes("EHLO client.example.net", 1)?;
    let envelope = format!("MAIL FROM:<sender@example.net>\r\nRCPT TO:<{to}>");
    let codes =
        wire.codes(&format!("{envelope}\r\nBDAT {} LAST\r\n{message}QUIT", message.len()), 4)?;
    ensure!(codes == "250 250 250 221", "{codes}");
    Ok(())
}
