//! Every scheme against hashes that other programs wrote.

use crate::Password;

/// The password of each is `pässword`, and the user is ann@example.org.
pub const HASHES: &[&str] = &[
    // From `doveadm pw` of Dovecot 2.3.19.
    "{ARGON2I}$argon2i$v=19$m=32768,t=4,p=1$W+4Dm0luj+I+wGjdyEpgEg$BwAKRqpG9lnx4jwv2+jprK8FgEAJ8CKjFzC3LrxME4o",
    "{ARGON2ID}$argon2id$v=19$m=65536,t=3,p=1$6xBTrc+Bwon6Ebp9W6c0yw$7nchavHLl5IxUY4NmTN2bHckJf/1u7C60I9oiRaWlNI",
    "{BLF-CRYPT}$2y$05$uEQLcWfofScJIijYyU1zF.q81sqVgNPb4io8739UF4oyqcw3B00ya",
    "{CLEAR}pässword",
    "{CLEARTEXT}pässword",
    "{CRAM-MD5}7dead29c194d4ac3cf5f337b23fa3b9b32c9f4b1d7d7b1fa2539d66ce368e997",
    "{CRYPT}$2y$05$OO186/cAfPvLuP6.1X5cS.sTM1aFC41F7PhOE/g.XXfh6guC9JgPS",
    "{DIGEST-MD5}b1cce49292161e895d05999f83f527f9",
    "{HMAC-MD5}7dead29c194d4ac3cf5f337b23fa3b9b32c9f4b1d7d7b1fa2539d66ce368e997",
    "{LDAP-MD5}jhhDAzoPbuUuL2GKqOu+9A==",
    "{MD5}$1$d5/kzseL$AC/XXHgDez7f5Zqf9ygmU/",
    "{MD5-CRYPT}$1$UoYoZNxL$KImMw4xocVfRRvPlaUQLN1",
    "{PBKDF2}$1$r6bLwxSHuB.Cty4z$5000$7c43b1f3e84d833d69db1e1ca64effe6cd6fd72f",
    "{PLAIN}pässword",
    "{PLAIN-MD4}6fa976e14af1839cf5ad3143e354283a",
    "{PLAIN-MD5}8e1843033a0f6ee52e2f618aa8ebbef4",
    "{SCRAM-SHA-1}4096,cgg0GLKrTh8To4EboZjsgA==,OAFctbSt1NMuiJsf1zzghIO+XD8=,8aIdisd/w4qug0fRtxFgO+rM3zc=",
    "{SCRAM-SHA-256}4096,UTY8CqcnrR2/2gBZ7H7ibQ==,ytx/AK+UT9JUGelPDyaFkgFUgOOkwi8AawU4lEc5/Uw=,py06uAIUlWJLAh+Q4Sf87Vbc50ZSCl4X13EV5ONkVgk=",
    "{SHA}I7dElEdfX4dJgLdnbVEeI9iG2mQ=",
    "{SHA1}I7dElEdfX4dJgLdnbVEeI9iG2mQ=",
    "{SHA256}NHgme1YSeRtAmIkGs6eJfrarUB4EuV7TL5nQr99mnZw=",
    "{SHA256-CRYPT}$5$Lm4rmA18OqWATcZ1$.RwyTJ6t56A1G9jQmPHDKJD7SHmvSjw86X1kcgHr123",
    "{SHA512}KF3icbSeAO9oGc8Ku/AxXpfCXLo2FhZ8dw78Umxki03hH0sA3HH67TOjEse6g2kNPtFKqq32tiKqSJlv8H7IpA==",
    "{SHA512-CRYPT}$6$W4gYJVX5E0mFXFE2$D8g7j6y/yKRzn5RdaqacBAIYM8Sl9EKNjfPLKOz4bZyIbrnKVM9FO8gB4ne9Zha8/0UFcmL2xMIHRiC94KCar1",
    "{SMD5}3vM6TcCmNVqmpDq8yHAVB3Crefo=",
    "{SSHA}NCLGUDUW112Jf+RjM/HZcK7htGul4aYZ",
    "{SSHA256}hO0jvtnQE06dlPKmxLjnjE7I/pSpNSxss10oag5UmhzoJt0V",
    "{SSHA512}fgXgTBIoAAWltE3vJN4TjSJ+gULZfjmYUVPnVxK34xZOlR/wrdaSEznXd7lly34lyMGuC9TgYaJKQ3wOUvhj9wLVM78=",
    "{SHA.HEX}23b74494475f5f874980b7676d511e23d886da64",
    "{SHA256.HEX}3478267b5612791b40988906b3a7897eb6ab501e04b95ed32f99d0afdf669d9c",
    "{SSHA512.HEX}0ce78622c408852b468938d6584dd77b84a2d9cee37d5983f8df0d64a3dce4e3d5b9dd4ff61cccc6df4154771350839d2f8668eddec6455a90094e79836278b9806ed742",
    "{PLAIN.B64}cMOkc3N3b3Jk",
    "{PLAIN.HEX}70c3a47373776f7264",
    "{SHA512-CRYPT.B64}JDYkLzR6S0VhNU1mMUpKVE9HeSR2OHEzdjEyekhieDN1dXdYdXJkanNVN0hucHFpVDlLdVUubS9ITGN5NmJvbUdaVTlzMjFxcEZ2c1ppdElPbEUuakVnS2xvTWhjR2RSc1ovb0ZPTkpyLg==",
    "{BLF-CRYPT.B64}JDJ5JDA1JEpVVThJOFlucHMuRkY4OFZFanJUQU9hdUFUejR2MGpBWDJtdXM4WENzN1QuVzdaZ051SHJD",
    "{MD5-CRYPT.B64}JDEkQ0dEWFdrQVMkSUhXa3lvam0wL1ROck5uTFI2UzF0Lw==",
    "{MD5.B64}JDEkeC5qREdPVjIkMThyN2ZkazdEVFllZC9jdEo3eGQ2Lw==",
    "{PLAIN-MD5.BASE64}jhhDAzoPbuUuL2GKqOu+9A==",
    // From libxcrypt.
    "$6$rounds=1000$TTf.oYOGTw1c.gjf$870NY1e5HNzs3xkudEf68XKZFefPE6CuZnJZp/DybnN6go8ZFpdcGpB1pGCbqRjH05KPzPzPL7SrlQgMqZ3Tl/",
    "$6$my_salt-1=$IdvqAV.PKV8ziXDWwyEZKc.dA3dLUUuH.EnjZJZu7D1uuS6uFss9jx2lW/EkGk5OC0HdKALMWlSh0R8goyzwE0",
    "$6$$WY0qjKkg5K5UfSBHxIaCVl..PuC6qp70gxpFLcmHYVFc6LLD62RHixM6HjIX2H0k1/hBILByAPlYrzULcdYXx.",
    "$5$rounds=1000$x$RqXtK/9Qnmy1qpdaSdLv5fOGXEgtGTCF.2x3hQoJsg8",
    "$y$j75$8fsT0pVmQ2eXkLw1aZr9H.$FnxICuWxuYXmDTtILnWlfdhj.qJEay3LpGWNSntsNm3",
    "$2a$04$eldX2ij1KhQB7gEFJfEzIe1o0TCBpE5AXtHPrOAI3BplGYwuzT0MG",
    "$1$$ufV4aL5a3IqHNL8A2yK180",
    // From passlib, as Mailu stores them.
    "$bcrypt-sha256$v=2,t=2b,r=4$onI175VsfVbxPyU4RMVVhu$oMNxR3SC5B5Cbz3xc4mqxLsWNUDWgZC",
    "$bcrypt-sha256$2b,4$WznToeMihP7NmX8i7sqtt.$La4O6PswhZwKXcDEFOc2Sg.cR/V0DhW",
    // Plain digests, with the labels and encodings of PostfixAdmin and LDAP directories.
    "8e1843033a0f6ee52e2f618aa8ebbef4",
    "{md5raw}8e1843033a0f6ee52e2f618aa8ebbef4",
    "{md5}jhhDAzoPbuUuL2GKqOu+9A==",
    "{SHA}23B74494475F5F874980B7676D511E23D886DA64",
    "{SHA256}3478267b5612791b40988906b3a7897eb6ab501e04b95ed32f99d0afdf669d9c",
];

fn parse(stored: &str) -> Result<Password, String> {
    Password::parse(stored, "ann@example.org")
}

#[test]
fn each_scheme_accepts_its_password_and_no_other() {
    for stored in HASHES {
        let password = parse(stored).unwrap_or_else(|problem| panic!("{stored}: {problem}"));
        assert!(password.matches("pässword".as_bytes()), "{stored}");
        assert!(!password.matches(b""), "{stored}");
        assert!(stored.contains("ARGON") || !password.matches(b"password"), "{stored}");
    }
}

#[test]
fn long_passwords_and_passwords_that_saslprep_changes_match() {
    let scram = "{SCRAM-SHA-256}4096,pjNMSfbAoL5CuLRct9meRw==,eWAdi3l9nrGTJ4v+z7uvfzTx/Hq2nrCPfQ/pizCSzFw=,DSusVFjMBdNGjA091bEM/UjFRGhrNc0zFHdD2Tt0Bmo=";
    let cram = "{CRAM-MD5}8103bb3a2a4b96a9ca9cce4efecc8d22ebe7163dff7401afb5aa16d4edcf9f1f";
    for (stored, password) in [
        ("$1$abc$IBXJN0Ez0j9nteM5CRCN61", "a-password-that-is-longer-than-one-digest"),
        (cram, &"x".repeat(70)),
        (scram, "m2x"),
        (scram, "m²x"),
    ] {
        assert!(parse(stored).unwrap().matches(password.as_bytes()), "{password}");
    }
}

/// Clear text, Argon2 and salted digests have no fixed length, so a shortened one is only wrong.
#[test]
fn a_truncated_hash_is_reported_when_it_is_read() {
    let has_fixed_length = |stored: &&&str| {
        !["{PLAIN}", "{PLAIN.", "{CLEAR", "{ARGON", "{SS", "{SMD5"]
            .iter()
            .any(|it| stored.starts_with(it))
    };
    for stored in HASHES.iter().filter(has_fixed_length) {
        for cut in 1..=8 {
            let short = &stored[..stored.len() - cut];
            assert!(parse(short).is_err(), "{short}");
        }
    }
}

#[test]
fn an_unusable_hash_is_explained_without_showing_a_password() {
    for (stored, explanation) in [
        ("", "the password is empty"),
        ("{PLAIN}", "the password is empty"),
        ("secret", "put {PLAIN} before a clear-text password"),
        ("{PLAIN.HEX}secret", "the {PLAIN.HEX} hash is incomplete"),
        ("{PLAIN.B32}secret", "scheme {PLAIN.B32} is not supported"),
        ("{SSHA}AA==", "the {SSHA} hash is incomplete"),
        ("{OTP}sha1 1024 f8389ab8c3ee2f9d 56b65a93ab9dcea7", "scheme {OTP} is not supported"),
        ("{DES-CRYPT}XE0S0leGtgDjY", "DES-CRYPT is not supported"),
        ("XE0S0leGtgDjY", "DES-CRYPT is not supported"),
        ("$7$CU..../....$x", "the $7$ hash"),
        ("$6$salt$short", "the $6$ hash is incomplete"),
        ("$y$j75$8fsT0pVmQ2eXkLw1aZr9H.$", "the $y$ hash is incomplete"),
        ("$argon2id$v=19$m=65536,t=3,p=1$MVEHAGOT6B86XtUItgVZvw", "the $argon2id$ hash"),
    ] {
        let problem = parse(stored).err().unwrap_or_else(|| panic!("{stored} was accepted"));
        assert!(
            problem.contains(explanation) && !problem.contains("secret"),
            "{stored}: {problem}"
        );
    }
}
