//! Declares the stable codes of findings.

/// Declares the enum `Code` and the table `CODES` from one list of rows, so that the two cannot disagree. Each row has
/// a variant, its stable name, and a text for people. If the rows also name a variant of the caller's `Severity`,
/// `Code::severity` returns it.
macro_rules! codes {
    ($(#[$doc:meta])* pub enum Code { $($code:ident = $name:literal, $text:literal;)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code {
            $($code,)*
        }

        /// Every code with its name and its text, in the order of the enum.
        pub const CODES: [(Code, &str, &str); [$($name),*].len()] =
            [$((Code::$code, $name, $text)),*];
    };
    (
        $(#[$doc:meta])*
        pub enum Code { $($code:ident: $severity:ident = $name:literal, $text:literal;)* }
    ) => {
        codes! { $(#[$doc])* pub enum Code { $($code = $name, $text;)* } }

        impl Code {
            fn severity(self) -> Severity {
                match self {
                    $(Self::$code => Severity::$severity,)*
                }
            }
        }
    };
}
pub(crate) use codes;
