//! Text is passed on while its answer goes on.

use providers::{Delta, Provider as _, Redactor, Wire};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    sync::watch,
};

use crate::{LOOPBACK, provider, request};

fn chunk(text: &str, finish_reason: Option<&str>) -> String {
    let choice = json!({"delta": {"content": text}, "finish_reason": finish_reason});
    let event = format!("data: {}\n\n", json!({"choices": [choice]}));
    format!("{:x}\r\n{event}\r\n", event.len())
}

#[tokio::test]
async fn the_end_of_a_burst_is_passed_on_although_nothing_follows() {
    let listener = TcpListener::bind(LOOPBACK).await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let (shown, mut reader) = watch::channel(String::new());
    let vendor = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        assert!(socket.read(&mut [0; 4_096]).await.unwrap() > 0);
        let burst = chunk("a", None).repeat(100);
        let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
        socket.write_all(format!("{head}{burst}").as_bytes()).await.unwrap();
        reader.wait_for(|text| text.len() == 100).await.unwrap();
        socket.write_all(format!("{}0\r\n\r\n", chunk("b", Some("stop"))).as_bytes()).await.unwrap();
        socket
    };
    let on_delta = |delta: Delta<'_>| {
        if let Delta::Text(text) = delta {
            shown.send_modify(|shown| shown.push_str(text));
        }
    };
    let (provider, request) = (provider(&url, Wire::OpenAi, &Redactor::default()), request("Go."));
    let (completion, _socket) =
        tokio::join!(provider.complete_streaming(&request, None, Some(&on_delta), None), vendor);
    let expected = "a".repeat(100) + "b";
    assert_eq!((&completion.unwrap().text, &*shown.borrow()), (&expected, &expected));
}
