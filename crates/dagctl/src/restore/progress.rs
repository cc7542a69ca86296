//! Shows how far a restore is: as a bar on a terminal, and otherwise as an occasional line.

use std::cell::OnceCell;
use std::time::Duration;

use backup_restore::job::Event;

use crate::output::{Form, bytes, span};
use crate::progress::Progress;

const STYLE: &str = "{bar:30} {bytes}/{total_bytes}  {bytes_per_sec}  {msg}  ETA {eta}";
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Shows the events of one restore. The bar disappears when the function is dropped.
pub fn shown(form: Form) -> impl Fn(Event<'_>) {
    let progress = OnceCell::<Progress>::new();
    move |event| match (event, progress.get()) {
        (Event::Approved(report), _) => {
            let verb = if report.resumed { "Resuming the restore of" } else { "Restoring" };
            form.say(format!(
                "{verb} {} from the restore point of {}. If this command is interrupted, run it \
                 again.",
                report.object, report.point_time
            ));
        }
        (Event::Receiving(after_ms), _) => {
            form.say(format!("All mailboxes receive mail now, after {}.", span(after_ms)))
        }
        (Event::Comparing, Some(progress)) => {
            progress.end();
            form.say("Comparing every message.");
        }
        (Event::Started { mailboxes, size_bytes }, _) => {
            progress.get_or_init(|| {
                Progress::new(STYLE, size_bytes, form).in_parts(mailboxes, "mailboxes")
            });
        }
        (Event::Advanced(count), Some(progress)) => {
            progress.add(count);
            if let Some((done, all)) = progress.line_due(LINE_INTERVAL) {
                let (count, done, all) = (progress.count(), bytes(done), bytes(all));
                progress.say(&format!("{count} and {done} of {all} are done."));
            }
        }
        (Event::Restored, Some(progress)) => progress.finish_part(),
        (Event::Failed(mailbox, why), Some(progress)) => {
            progress.say(&format!("{} was not restored: {why}", mailbox.name()));
        }
        (_, None) => {}
    }
}
