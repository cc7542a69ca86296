//! Compiles every file below `proto/` with protox, so that no `protoc` is needed, and makes the table of who may
//! call which method.

use std::path::{Path, PathBuf};

use protox::prost_reflect::{DescriptorPool, ExtensionDescriptor, MethodDescriptor};

/// Methods of gRPC's own services, which every role may call.
const STANDARD: [&str; 4] = [
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Asked for when it runs: a target folder may be used by another clone than the one it is from.
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let mut files = Vec::new();
    collect(&root, &mut files)?;
    files.sort();
    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_source_info(true).include_imports(true).open_files(&files)?;
    let descriptors = compiler.file_descriptor_set();
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("holdfast.bin"), prost::Message::encode_to_vec(&descriptors))?;
    std::fs::write(out.join("methods.rs"), methods(&compiler.descriptor_pool())?)?;
    tonic_prost_build::configure()
        .bytes(".")
        .extern_path(".holdfast.admin.v1.CopyStatus", "::dag_types::CopyStatus")
        .codec_path("crate::codec::SizedCodec")
        .compile_fds(descriptors)?;
    Ok(())
}

/// A slice of `Method`, ascending by path.
fn methods(pool: &DescriptorPool) -> Result<String, String> {
    let option = pool.get_extension_by_name("holdfast.access.v1.access");
    let option = option.ok_or("roles.proto declares no option `access`")?;
    let every_role = "roles: Some(Roles::of(&Role::ALL)), delegable: true, delegate_roles: None";
    let mut rows = Vec::from(STANDARD.map(|path| (path.to_owned(), every_role.to_owned())));
    for service in pool.services() {
        for method in service.methods() {
            let roles = roles(&method, &option).ok_or_else(|| {
                let name = method.full_name();
                format!("{name} does not say who may call it: give it the option (holdfast.access.v1.access)")
            })?;
            rows.push((format!("/{}/{}", service.full_name(), method.name()), roles));
        }
    }
    rows.sort();
    let row = |(index, (path, roles)): (usize, &(String, String))| {
        format!("Method {{ index: {index}, path: {path:?}, {roles} }},\n")
    };
    Ok(format!("&[\n{}]", rows.iter().enumerate().map(row).collect::<String>()))
}

/// The fields of `Method` about access, in Rust; none unless the method names either roles or anyone.
fn roles(method: &MethodDescriptor, option: &ExtensionDescriptor) -> Option<String> {
    let options = method.options();
    let access = options.get_extension(option);
    let access = access.as_message()?;
    let is_open = access.get_field_by_name("anyone")?.as_bool()?;
    let delegable = access.get_field_by_name("delegable")?.as_bool()?;
    let roles = |field| {
        let mut roles = Vec::new();
        for role in access.get_field_by_name(field)?.as_list()? {
            // `Role::ALL` is in the order of the enum, which begins with UNSPECIFIED.
            let place = role.as_enum_number().filter(|number| *number > 0)? - 1;
            roles.push(format!("Role::ALL[{place}]"));
        }
        let set = format!("Some(Roles::of(&[{}]))", roles.join(", "));
        Some(if roles.is_empty() { "None".to_owned() } else { set })
    };
    let (roles, own) = (roles("roles")?, roles("delegate_roles")?);
    let delegable = delegable || is_open;
    (is_open == (roles == "None"))
        .then(|| format!("roles: {roles}, delegable: {delegable}, delegate_roles: {own}"))
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            println!("cargo:rerun-if-changed={}", path.display());
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            println!("cargo:rerun-if-changed={}", path.display());
            files.push(path);
        }
    }
    Ok(())
}
