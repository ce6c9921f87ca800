// Runs one action of test_package_features.py in Rust. Arguments: ACTION FEATURE KEY [EDITION].

use licraft::{Code, Error, Request};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env::var, io::stdin, sync::Arc, thread, time::Duration};

fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().collect();
    let mut request = Request::new(&arguments[2], &arguments[3]);
    if let Some(edition) = arguments.get(4) {
        request = request.license_option("edition", edition);
    }
    run(&arguments[1], request).map_err(|why| {
        println!("refused {:?}", why.code);
        why
    })
}

fn run(action: &str, request: Request) -> Result<(), Error> {
    match action {
        "take" => println!("taken {}", request.take_offline(Duration::from_secs(7200))?.as_millis()),
        "return" => request.return_offline().map(|()| println!("returned"))?,
        "activate" => request.activate(&var("PASTED").unwrap(), &var("SERVICE").unwrap()).map(|()| println!("activated"))?,
        "deactivate" => request.deactivate().map(|()| println!("deactivated"))?,
        "cancel" => {
            let canceled = Arc::new(AtomicBool::new(false));
            let request = request.wait(Duration::from_secs(3600)).cancel_on(canceled.clone());
            let request = request.on_queued(move |_| canceled.store(true, Ordering::Relaxed));
            let waiter = thread::spawn(move || request.checkout());
            assert_eq!(waiter.join().unwrap().unwrap_err().code, Code::Canceled);
            println!("canceled");
            stdin().lines().next();
        }
        _ => {
            let seat = request.checkout()?;
            println!("granted {}", seat.text("option.edition", None).unwrap());
            stdin().lines().next();
        }
    }
    Ok(())
}
