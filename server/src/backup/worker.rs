//! The thread on which a server transfers the objects of backups for one of its instances.

use std::rc::Rc;
use std::sync::mpsc;

use basalt_core::backup::worker::Worker;
use basalt_net::BackupCall;

use super::grant::GrantedObject;

/// Starts a thread called `name`, which is not pinned to a core. It ends when the result is
/// dropped.
pub fn start_worker(name: String) -> std::io::Result<mpsc::Sender<BackupCall>> {
    let (sender, calls) = mpsc::channel::<BackupCall>();
    let serve = move || {
        let (mut worker, client) = (Worker::default(), Rc::default());
        for BackupCall { task, input, reply } in calls {
            let output =
                worker.step(task, input.into(), |grant| GrantedObject::open(grant, &client));
            // This fails if the instance has stopped.
            drop(reply.send(output.into()));
        }
    };
    std::thread::Builder::new().name(name).spawn(serve)?;
    Ok(sender)
}
