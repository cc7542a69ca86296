//! The settings file of the package against [`Settings`]: usable as it is, complete, and right about each
//! default.

use testkit::sample::Sample;

use crate::settings::Settings;

const PACKAGED: &str = include_str!("../../../packaging/holdfast.toml");

#[test]
fn it_can_be_used_as_it_is() {
    let settings: Settings = toml::from_str(PACKAGED).unwrap();
    assert_eq!(settings.problems(), Vec::<String>::new());
}

#[test]
fn it_documents_every_key_with_its_type_and_default() {
    assert_eq!(Sample::parse(PACKAGED).unwrap().problems::<Settings>(), Vec::<String>::new());
}
