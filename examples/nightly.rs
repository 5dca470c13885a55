//! A job that runs on one machine at a time, however many start it: its result is only stored while
//! no other machine has taken over.

use std::time::Duration;

use kvorum::client::{Client, Command, Error, LockOptions, Options};

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:6379"], Options::default())?;

    // The key exists while this program runs, and for up to ten seconds longer.
    let lease = client.lease(Duration::from_secs(10))?;
    lease.set("machine:17", "at work")?;

    let soon = LockOptions::default().wait(Duration::from_secs(30)).value("machine 17");
    let Some(lock) = client.lock_with("nightly", soon)? else {
        println!("another machine does it: {:?}", client.elected("nightly")?);
        return Ok(());
    };
    lock.on_lost(|| println!("another machine may take over now"));
    let result = format!("done under token {}", lock.token());
    if lock.write(&[Command::set("result", result)])?.is_none() {
        println!("another machine has taken over");
    }
    Ok(())
}
