//! The responses that providers document or that their users report. No provider is contacted.

use super::*;

fn says(status: u16, code: &str, message: &str) -> String {
    response(status, "", &complaint(code, message))
}

fn default_retention(mode: &str, days: &str) -> String {
    let rule = format!(
        "<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>{mode}</Mode>\
         <Days>{days}</Days></DefaultRetention></Rule>"
    );
    ok(&xml::document("ObjectLockConfiguration", &rule))
}

#[tokio::test]
async fn every_way_of_reporting_no_lock_is_understood() {
    let unlocked = "The specified object does not have a ObjectLock configuration";
    for (provider, status, code, message) in [
        ("AWS", 400, "InvalidRequest", "Bucket is missing Object Lock Configuration"),
        ("AWS", 404, "NoSuchObjectLockConfiguration", unlocked),
        ("Ceph, Hetzner", 400, "InvalidRequest", "bucket object lock not configured"),
        ("Ceph, Hetzner", 404, "ObjectLockConfigurationNotFoundError", ""),
        ("Ceph 15", 400, "InvalidRequest", ""),
        ("SeaweedFS", 400, "InvalidRequest", "Invalid Request"),
        ("MinIO", 400, "InvalidRequest", "Bucket is missing ObjectLockConfiguration"),
        ("MinIO", 400, "NoSuchObjectLockConfiguration", unlocked),
        ("R2", 501, "NotImplemented", "GetObjectRetention not implemented"),
    ] {
        let server = Server::responding([says(status, code, message)]).await;
        assert_eq!(server.client().retention("a", NONE).await, Ok(None), "{provider}: {code}");
    }
    let server = Server::responding([says(400, "InvalidRequest", "Use another signature")]).await;
    assert!(server.client().retention("a", NONE).await.is_err());
}

#[tokio::test]
async fn the_locks_of_ceph_and_wasabi_are_read() {
    for body in [
        "<Retention><Mode>COMPLIANCE</Mode>\
         <RetainUntilDate>2027-03-01T00:00:00.000000000Z</RetainUntilDate></Retention>",
        &lock("compliance", "2027-03-01T00:00:00Z"),
    ] {
        let found = Server::responding([ok(body)]).await.client().retention("a", NONE).await;
        let until = "2027-03-01T00:00Z".parse().unwrap();
        assert_eq!(found, Ok(Some(Retention { until, is_compliance: true })), "{body}");
    }
}

#[tokio::test]
async fn each_documented_rejection_gets_advice_that_applies() {
    let cap = "Cannot download file, download bandwidth or transaction (Class B) cap exceeded.";
    for (provider, response, kind, advice) in [
        ("AWS", rejected(403, "InvalidObjectState"), ErrorKind::Archived, "archive storage class"),
        (
            "AWS",
            rejected(400, "IllegalLocationConstraintException"),
            ErrorKind::Invalid,
            "`region`",
        ),
        ("AWS", rejected(409, "BucketAlreadyExists"), ErrorKind::Invalid, "another account"),
        ("Ceph", rejected(400, "InvalidLocationConstraint"), ErrorKind::Invalid, "`region`"),
        ("Ceph", says(403, "AccessDenied", ""), ErrorKind::Denied, "Check the credentials"),
        ("Ceph", says(404, "NoSuchBucket", ""), ErrorKind::NoRepository, "location"),
        ("Hetzner", rejected(400, "LocationConstraintConflict"), ErrorKind::Invalid, "`region`"),
        ("B2", says(403, "AccessDenied", cap), ErrorKind::Full, "raise its quota"),
        ("R2", rejected(400, "InvalidRegionName"), ErrorKind::Invalid, "`region`"),
        ("R2", rejected(409, "ObjectLockedByBucketPolicy"), ErrorKind::Locked, "lock has expired"),
        ("any", rejected(400, "SomethingNew"), ErrorKind::BadResponse, "the server's manual"),
    ] {
        let server = Server::responding([response]).await;
        let error = server.client().get("a", NONE, None).await.unwrap_err();
        assert!(error.kind == kind && error.to_string().contains(advice), "{provider}: {error}");
    }
}

#[tokio::test]
async fn a_gateway_of_hetzner_that_does_not_know_a_new_bucket_is_outlasted() {
    let responses = [says(403, "AccessDenied", ""), says(404, "NoSuchBucket", ""), ok("")];
    Server::responding(responses).await.client().put("a", "x".into()).await.unwrap();
}

#[tokio::test]
async fn r2_gets_a_bucket_without_a_lock_and_is_listed_without_versions() {
    let server = Server::start(|request| match request {
        _ if request.starts_with("HEAD") => response(404, "", ""),
        _ if request.contains("object-lock") || request.contains("&versions=") => {
            rejected(501, "NotImplemented")
        }
        _ if request.contains("list-type=2") => {
            ok(&listing(&[entry("Contents", "p/a", "")], "").replace("ListVersions", "ListBucket"))
        }
        _ => ok(""),
    })
    .await;
    let client = server.client();
    client.create_bucket().await.unwrap();
    assert_eq!(server.requests().len(), 3);
    let raised = client.raise_default_retention(65).await;
    assert_eq!(raised.map_err(|it| it.kind), Err(ErrorKind::Unsupported));
    assert_eq!(client.list("", None).await.map(|found| found.len()), Ok(1));
}

#[tokio::test]
async fn an_existing_bucket_gets_versions_only_where_that_lets_it_be_locked() {
    let absent = || rejected(404, "ObjectLockConfigurationNotFoundError");
    let state = |message| says(409, "InvalidBucketState", message);
    let never = Err(ErrorKind::Unsupported);
    let aws = "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration";
    let ceph = "Object lock cannot be enabled unless the bucket has versioning enabled";
    let minio = "Object Lock configuration cannot be enabled on existing buckets";
    for (provider, present, first, expected, gets_versions) in [
        ("AWS", absent(), state(aws), Ok(()), true),
        ("Ceph 19.2.6", absent(), state(ceph), Ok(()), true),
        ("Ceph without a message", absent(), state(""), never, false),
        ("MinIO", absent(), state(minio), never, false),
        ("Wasabi", default_retention("", ""), ok(""), Ok(()), false),
    ] {
        let server = Server::responding([present, first, ok("")]).await;
        let raised = server.client().raise_default_retention(65).await;
        assert_eq!(raised.map_err(|it| it.kind), expected, "{provider}");
        let requests = server.requests();
        assert_eq!(requests.concat().contains("&versioning="), gets_versions, "{provider}");
        assert!(requests[requests.len() - 1].contains("<Days>65</Days>"), "{provider}");
    }
}

#[tokio::test]
async fn a_default_retention_that_applies_late_is_waited_for() {
    let (day, none) =
        (Verdict::Locked(Duration::from_secs(86_400)), Verdict::NotLocked(Flaw::NoRetention));
    for (days, unlocked_uploads, expected, waits) in
        [("1", 0, day, false), ("1", 3, day, true), ("1", 99, none, true), ("", 3, none, false)]
    {
        let (mut uploads, mut key, mut content) = (0, String::new(), String::new());
        let server = Server::start(move |request| {
            if request.contains("Holdfast tested") {
                uploads += 1;
                key = request["PUT /mail/".len()..request.find('?').unwrap()].to_owned();
                content = request.split_once("\r\n\r\n").unwrap().1.to_owned();
            }
            match request {
                _ if !request.starts_with("GET") => ok(""),
                _ if request.contains("&object-lock=") => default_retention("COMPLIANCE", days),
                _ if request.contains("&versions=") => {
                    ok(&listing(&[entry("Version", &key, "v")], ""))
                }
                _ if !request.contains("&retention=") => ok(&content),
                _ if uploads > unlocked_uploads => ok(&lock("COMPLIANCE", "2027-02-09T14:00:00Z")),
                _ => says(404, "ObjectLockConfigurationNotFoundError", ""),
            }
        })
        .await;
        let mut has_waited = false;
        let verdict = server.client().test_settled_lock("1", || has_waited = true).await;
        assert_eq!((verdict, has_waited), (Ok(expected), waits), "{days} {unlocked_uploads}");
    }
}

#[tokio::test]
async fn only_a_denial_counts_as_one_and_no_attempt_has_a_new_value() {
    let server = Server::responding([
        default_retention("COMPLIANCE", "65"),
        ok(""),
        rejected(403, "AccessDenied"),
        rejected(400, "MalformedXML"),
        // B2 has no bucket policies.
        rejected(501, "NotImplemented"),
    ])
    .await;
    let expected = vec![
        (Setting::DefaultRetention, Permission::Granted),
        (Setting::Versioning, Permission::Denied),
        (Setting::Lifecycle, Permission::Unknown),
        (Setting::Policy, Permission::Denied),
    ];
    assert_eq!(server.client().test_permissions().await, Ok(expected));
    let sent = ["<Days>65</Days>", "<Status>Enabled</Status>", "\r\n\r\n<", "\r\n\r\n<"];
    for (request, body) in server.requests()[1..].iter().zip(sent) {
        assert!(request.starts_with("PUT") && request.contains(body), "{request}");
    }
}
