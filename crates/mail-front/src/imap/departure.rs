//! Ends a long read when its client has left.
//!
//! The end of the input does not prove that: a script may close its sending side and still wait for the responses.
//! Only a write tells the two apart.

use std::io;
use std::time::Duration;

use tokio::time::sleep;

use crate::connection::Connection;

const INTERVAL: Duration = Duration::from_millis(250);
/// Pipelined commands are read up to this size in order to see the end of the input behind them.
const INPUT_BYTES: usize = 64 << 10;

/// Cancels the read if the client leaves. The output must not end within a line.
pub async fn while_connected<T>(
    connection: &mut Connection,
    read: impl Future<Output = T> + Unpin,
) -> io::Result<T> {
    tokio::select! {
        biased;
        result = read => Ok(result),
        error = departure(connection) => Err(error),
    }
}

async fn departure(connection: &mut Connection) -> io::Error {
    sleep(INTERVAL).await;
    while connection.input.len() < INPUT_BYTES && connection.fill(512).await.is_ok() {}
    loop {
        connection.line("* OK still searching");
        if let Err(error) = connection.flush().await {
            return error;
        }
        sleep(INTERVAL).await;
    }
}
