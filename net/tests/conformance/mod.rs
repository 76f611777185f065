//! Runs the runtime conformance suite of `basalt-core` against the tokio host, over real sockets.

use std::thread;

use basalt_core::runtime::conformance::{Examiner, Next, Puppet};

use super::*;

impl From<Bytes> for Text {
    fn from(bytes: Bytes) -> Text {
        Text(bytes)
    }
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

struct Exam(Examiner<Text>);

impl Machine for Exam {
    type Msg = Text;

    fn step(&mut self, now: Now, event: Event<Text>, effects: &mut Effects<Text>) {
        self.0.step(now, event, effects);
    }

    fn end_turn(&mut self, now: Now, effects: &mut Effects<Text>) {
        self.0.end_turn(now, effects);
    }
}

fn start_examiner(data_dir: &Path, listen: &str, other: &str) -> Running {
    let (other, listen) = (PeerAddr::new(other), listen.to_owned());
    let config = Config { listen, ..config(data_dir) };
    let make = move |bound: &Bound| Exam(Examiner::new(bound.advertise.clone(), other));
    start_machine(data_dir, config, None, Neighbours::none(), make).unwrap()
}

/// Acts as the scripted client of the conformance machine until the suite reports its result.
fn play(address: &str) -> Result<(), String> {
    let mut puppet = Puppet::default();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(&puppet.greeting()).unwrap();
        loop {
            let read = stream.read(&mut buffer).unwrap();
            let mut answer = Vec::new();
            let next = puppet.hear(&buffer[..read], &mut answer);
            stream.write_all(&answer).unwrap();
            match next {
                Next::Over(verdict) => return verdict,
                Next::Read if read > 0 => {}
                Next::Read | Next::Leave => break,
            }
        }
    }
}

#[test]
fn the_shell_passes_the_examination() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let address = free_port();
    let other = start_examiner(dirs[1].path(), &address, "");
    let examiner = start_examiner(dirs[0].path(), "127.0.0.1:0", &address);
    let back = dirs[1].path().to_owned();
    let back = thread::spawn(move || {
        // The suite tells this instance to stop, and this thread restarts it.
        other.ended.recv_timeout(2 * PATIENCE).unwrap().unwrap();
        other.thread.join();
        start_examiner(&back, &address, "")
    });
    assert_eq!(play(examiner.bound.pg.as_ref().unwrap()), Ok(()));
    back.join().unwrap().stop();
    examiner.stop();
}
