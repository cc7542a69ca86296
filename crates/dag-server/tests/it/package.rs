//! What the package brings: its unit, its settings and its DAG of one node, used as a machine would.

use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dag_admin::dag_file::DagFile;
use local_cluster::shape::Shape;
use local_cluster::{Lifetime, LocalCluster, UpOptions};

use crate::cluster::bins;

fn packaged(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging").join(file)
}

fn read(file: &str) -> String {
    std::fs::read_to_string(packaged(file)).unwrap()
}

/// The node of the package, on addresses and in a folder of its own.
fn node(folder: &Path) -> LocalCluster {
    let options = UpOptions {
        shape: Shape {
            name: "package".into(),
            dag: DagFile::read(&packaged("dag.toml")).unwrap(),
            settings: vec![toml::from_str(&read("holdfast.toml")).unwrap()],
        },
        folder: folder.join("cluster"),
        bins: bins(),
        lifetime: Lifetime::WithParent,
        settings: Vec::new(),
        timeouts: None,
        tls: false,
    };
    LocalCluster::make(&options).unwrap()
}

fn heard(socket: &UnixDatagram, cluster: &LocalCluster) -> String {
    let mut text = [0; 256];
    let length = socket.recv(&mut text).unwrap_or_else(|error| {
        panic!("the program does not tell how it is: {error}; {}", cluster.log_tail("n1").unwrap())
    });
    String::from_utf8_lossy(&text[..length]).trim_end().to_owned()
}

#[test]
fn started_as_the_unit_says_it_tells_when_it_serves_and_when_it_ends() {
    let unit = read("holdfastd.service");
    for line in ["Type=notify", "ExecStart=/usr/bin/holdfastd"] {
        assert!(unit.lines().any(|it| it == line), "{line}");
    }
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path().join("notify");
    let socket = UnixDatagram::bind(&place).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut cluster = node(folder.path());
    let variable = format!("NOTIFY_SOCKET={}", place.display());
    cluster.start_through("n1", vec!["/usr/bin/env".into(), variable.into()]);
    cluster.launch(&["n1".into()], Lifetime::WithParent).unwrap();
    assert_eq!(heard(&socket, &cluster), "READY=1");
    let node = cluster.node("n1").unwrap();
    for address in [node.peers, node.clients, node.admin] {
        TcpStream::connect(address).expect("it is ready, so it listens");
    }
    assert!(cluster.stop("n1").unwrap(), "it ends by itself");
    assert_eq!(heard(&socket, &cluster), "STOPPING=1");
}

#[test]
#[ignore = "needs systemd"]
fn systemd_accepts_the_unit() {
    let folder = tempfile::tempdir().unwrap();
    let unit = folder.path().join("holdfastd.service");
    let program = bins().join("holdfastd");
    let text = read("holdfastd.service").replace("/usr/bin/holdfastd", program.to_str().unwrap());
    std::fs::write(&unit, text).unwrap();
    let verified = Command::new("systemd-analyze").args(["--man=no", "verify"]).arg(&unit).output();
    let verified = verified.expect("systemd-analyze is installed");
    let said = String::from_utf8_lossy(&verified.stderr).into_owned();
    assert!(verified.status.success() && said.is_empty(), "{said}");
}
