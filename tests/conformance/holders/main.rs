// holder.py in Rust.

use licraft::{Event, Options, Request};
use std::{path::Path, process::exit, time::Duration};

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let key = if arguments[2] == "any" { licraft::TRUST_ANY_SERVER } else { &arguments[2] };
    let license = std::env::var("HOLDER_LICENSE").ok();
    let mut settings = vec![("app", "Zeichnung \u{e4}\u{20ac}")];
    settings.extend(license.as_deref().map(|license| ("license", license)));
    println!("machine {}", licraft::machine_id());
    let with = Options {
        count: 2,
        wait: Duration::from_secs(arguments[3].parse().unwrap()),
        version: Some("1.5"),
        settings: &settings,
        on_queued: &|place| println!("queued {place}"),
    };
    let features: Vec<&str> = arguments[1].split('/').collect();
    let result = match features[..] {
        [feature] => with.checkout(feature, key),
        _ => Request::new(features[0], key)
            .alternatives(&features[1..])
            .count(with.count)
            .wait(with.wait)
            .on_queued(|place| println!("queued {place}"))
            .checkout(),
    };
    let seat = result.unwrap_or_else(|why| {
        println!("refused {:?} {why}", why.code);
        exit(2)
    });
    println!("granted {} {}", seat.text("id", None).unwrap(), seat.text("options", None).unwrap());
    println!("feature {}", seat.feature());
    println!("model {}", seat.license_model());
    if let Some(paid) = seat.paid(None) {
        println!("paid {} {}", paid.count, paid.feature);
    }
    seat.idle(false);
    if let Some(text) = seat.ca_warning() {
        println!("ca expiring {text}");
    }
    let mut valid = true;
    while !Path::new(&arguments[4]).exists() {
        valid = valid && seat.valid();
        if valid {
            println!("working {} {}", seat.server(), seat.remaining().as_millis());
        }
        match seat.next(Duration::from_millis(100)) {
            Some(Event::Warning(left)) => println!("warning {}", left.as_millis()),
            Some(Event::Resumed) => println!("resumed"),
            Some(Event::Asked(text)) => println!("asked {text}"),
            Some(Event::Lost(why)) => {
                println!("lost {:?} {why}", why.code);
                exit(3)
            }
            None => (),
        }
    }
}
