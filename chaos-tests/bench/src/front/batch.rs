//! The last import of a batch of users, during which they cannot log in.

use std::fs;
use std::path::Path;
use std::time::Instant;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::mail::Pool;

use super::dovecot::start;
use super::{Gateway, ROUNDS};
use crate::arena::Arena;
use crate::front_client::{PASSWORD, Wire, dial, free_addresses, user};
use crate::series::Series;

const USERS: usize = 100;
const FOLDERS: [&str; 5] = ["INBOX", "Sent", "Drafts", "Work", "Archive"];
/// Of each folder, when the user is first imported.
const MESSAGES: u64 = 100;
/// What each user receives in a day.
const ARRIVALS: u64 = 20;

pub async fn measure(
    arena: &Arena,
    gateway: &Gateway,
    folder: &Path,
) -> anyhow::Result<Vec<Series>> {
    let [sieve, pop3] = free_addresses(gateway.imap.ip())?.map(|it| it.port());
    let listeners = [("managesieve", "sieve", sieve), ("pop3", "pop3", pop3), ("pop3", "pop3s", 0)].map(|(service, name, port)| {
        format!("service {service}-login {{\nchroot =\ninet_listener {name} {{\nport = {port}\n}}\n}}\n")
    });
    let more = "protocols = imap lmtp pop3 sieve\nmail_plugins = zlib acl quota\nprotocol imap {\n\
                mail_plugins = zlib acl quota imap_acl imap_quota\n}\nplugin {\nacl = vfile\n\
                quota = count\nquota_vsizes = yes\nquota_rule = *:storage=1G\n}\n";
    let (dovecot, pool) =
        (start(folder, gateway.imap, &(listeners.concat() + more)).await?, Pool::new(64, 4_096));
    let add = async |round: u64, folders: &[&str], count: u64| {
        let of_user = async |number: usize| {
            let mut wire = Wire::imap(dial(dovecot.imap).await?, number).await?;
            for (name, place) in folders.iter().zip(0..) {
                let mut command = format!("t APPEND {name}").into_bytes();
                for message in 0..count {
                    let mail =
                        pool.mail(round << 40 | (number as u64) << 20 | place << 10 | message);
                    command
                        .extend([format!(" {{{}+}}\r\n", mail.len()).into_bytes(), mail].concat());
                }
                if place > 0 {
                    wire.command(&format!("CREATE {name}")).await?;
                }
                wire.ask(&[&command[..], b"\r\n"].concat(), "t OK").await?;
            }
            wire.command(&format!("UID STORE {} +FLAGS \\Seen", round + 1)).await.map(drop)
        };
        stream::iter(0..USERS).map(of_user).buffer_unordered(8).try_collect::<()>().await
    };
    let file = |name: &str| arena.cluster.folder().join(name).display().to_string();
    let (accounts, records) = (file("batch.csv"), file("records"));
    fs::write(
        &accounts,
        String::from_iter((0..USERS).map(|it| format!("{},{PASSWORD}\n", user(it)))),
    )?;
    let import = format!(
        "mail import imap://{} --accounts {accounts} --records {records} \
         --create --whole-user --sieve-port {sieve} --pop3-port {pop3}",
        dovecot.imap
    );
    let (import, mut values) = (Vec::from_iter(import.split(' ')), Vec::new());
    add(0, &FOLDERS, MESSAGES).await?;
    arena.dagctl_beside(&import).await?;
    for round in 1..=ROUNDS {
        add(round, &FOLDERS[..1], ARRIVALS).await?;
        let began = Instant::now();
        arena.dagctl_beside(&import).await?;
        values.push(began.elapsed().as_secs_f64());
    }
    Ok(vec![Series { name: format!("Seconds for the last import of {USERS} users"), values }])
}
