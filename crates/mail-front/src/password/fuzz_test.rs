use std::sync::Mutex;

use super::http::{self, Reply};

const BODY: &str = "user=ann%40example.org&curpass=s3cr%C3%A4t+1&newpass=s3cr%26t+2";
const HEAD: &str =
    "POST /password HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded";

fn request(body: &str) -> String {
    format!("{HEAD}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Returns the response, and the fields of every change that was attempted.
async fn exchange(bytes: &[u8]) -> (String, Vec<[String; 3]>) {
    let mut response = Vec::new();
    let changes = Mutex::new(Vec::new());
    let change = |form: http::Form| {
        changes.lock().unwrap().push([form.user, form.old, form.new]);
        std::future::ready(Reply::Changed)
    };
    http::serve(tokio::io::join(bytes, &mut response), change).await;
    (String::from_utf8(response).unwrap(), changes.into_inner().unwrap())
}

#[tokio::test]
async fn only_a_complete_form_changes_a_password() {
    for sound in [request(BODY), request(&format!("other=1&{BODY}\r\n")), request(BODY).repeat(2)] {
        let (response, changes) = exchange(sound.as_bytes()).await;
        assert!(response.ends_with("\r\n\r\nok\n"), "{response}");
        assert_eq!(changes, [["ann@example.org", "s3crät 1", "s3cr&t 2"]]);
    }
    let mut truncated = request(BODY);
    truncated.pop();
    for (faulty, status) in [
        (truncated, "400"),
        (request("user=ann&curpass=x"), "400"),
        (request(&format!("{BODY}&newpass=again")), "400"),
        (request(&BODY.replace("%C3%A4", "%E4")), "400"),
        (request(&format!("{BODY}{}", "x".repeat(20_000))), "400"),
        (request(BODY).replace("/password", "/"), "404"),
        (format!("GET /password?{BODY} HTTP/1.1\r\nHost: x\r\n\r\n"), "405"),
        (request(BODY).replace("x-www-form-urlencoded", "json"), "415"),
    ] {
        let (response, changes) = exchange(faulty.as_bytes()).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{faulty:.200}: {response}");
        assert!(changes.is_empty(), "{faulty:.200}");
    }
}

#[test]
fn any_bytes_are_one_change_or_none() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let chunked = format!(
        "{HEAD}\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{BODY}\r\n0\r\n\r\n",
        BODY.len()
    );
    let words: [&[u8]; 8] = [
        b"\r\nExpect: 100-continue",
        b"\r\nContent-Length: 18446744073709551615",
        b"\r\nConnection: upgrade",
        b"HTTP/1.0",
        b"&user=",
        b"%00",
        b"%ff",
        b"; charset=utf-8",
    ];
    let samples = vec![request(BODY).into(), chunked.into()];
    let target = fuzzing::Target { name: "password-change", samples, words: &words, longest: 600 };
    fuzzing::run(target, |bytes| {
        let (response, changes) = runtime.block_on(exchange(bytes));
        assert_eq!(changes.len(), response.matches(" 200 OK\r\n").count(), "{response}");
        assert!(changes.len() <= 1 && !response.contains("s3cr"), "{response}");
        fuzzing::answer(&(response.lines().next(), response.lines().last().map(str::len)))
    });
}
