//! Books a seat on a node of this machine: an expiring key, a counter and a transaction.

use std::time::Duration;

use kvorum::client::{Check, Client, Command, Error, Options, SetOptions};

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:6379"], Options::default())?;
    client.set("seats", "2")?;

    // The key expires unless the customer returns in time.
    let half_an_hour = Duration::from_secs(1800);
    client.set_with("session:17", "Ada", SetOptions::default().ttl(half_an_hour).if_absent())?;
    client.expire("session:17", half_an_hour)?;

    // Any other Redis command is called by its name.
    println!("Ada has asked {} times", client.incr("asked:Ada", 1)?);
    client.command(&["APPEND", "journal", "Ada asks; "])?;

    // Both writes or neither, and only if nobody has taken a seat since they were counted.
    while let Some(seats) = client.get("seats")? {
        let book = [Command::incr("seats", -1), Command::set("seat:Ada", "booked")];
        if seats.value == b"0" {
            println!("there are no seats left");
            break;
        }
        if client.transaction(&[Check::version("seats", seats.version)], &book)?.is_some() {
            println!("booked: {:?}", client.ttl("session:17")?);
            break;
        }
    }
    Ok(())
}
