//! Package lists, release files and scripts that nobody wrote.

use fuzzing::{Target, all};

use super::hooks::obstacle;
use super::system::{dpkg_packages, release, rpm_packages};

#[test]
fn whatever_a_system_file_holds_no_package_is_without_a_name() {
    let samples = [
        "Package: a\nStatus: install ok installed\nVersion: 1\n\nPackage: b\nVersion: 2\n",
        "ID=debian\nVERSION_ID=\"12\"\nPRETTY_NAME='Debian'\n",
        "kernel 6.1-1\ngpg-pubkey 1-2\n",
        "#!/usr/bin/env sh\ntrue\n",
    ];
    let samples = samples.map(|text| text.as_bytes().to_vec()).to_vec();
    let words: [&[u8]; 5] = [b"Package:", b"Status: ", b"\n\n", b"\r\n", b"PRETTY_NAME="];
    let target = Target { name: "machine-inventory", samples, words: &words, longest: 1 << 10 };
    fuzzing::run(target, |input| {
        let text = String::from_utf8_lossy(input);
        let [dpkg, rpm] = [dpkg_packages(&text), rpm_packages(&text)];
        assert!(!dpkg.contains_key("") && !rpm.contains_key(""));
        let flags = [release(&text).is_some(), obstacle(input).is_some()].map(u64::from);
        all(&[dpkg.len() as u64, rpm.len() as u64, flags[0], flags[1]])
    });
}
