//! The schema only adds to that of the last release, whose descriptors are in `last-release.binpb`.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// One line for each field, enumeration value and method, with everything that a peer or a generated client relies on.
fn declarations(schema: &[u8]) -> BTreeSet<String> {
    fn values(scope: &str, set: &EnumDescriptorProto) -> Vec<String> {
        set.value.iter().map(|value| format!("{scope}.{}.{} = {}", set.name(), value.name(), value.number())).collect()
    }
    fn fields(scope: &str, message: &DescriptorProto) -> Vec<String> {
        let scope = format!("{scope}.{}", message.name());
        let own = message.field.iter().map(|field| {
            let oneof = field.oneof_index.map(|index| message.oneof_decl[usize::try_from(index).expect("an index")].name());
            let kind = (field.label(), field.r#type(), field.type_name(), oneof);
            format!("{scope}.{} = {} {kind:?}", field.name(), field.number())
        });
        own.chain(message.nested_type.iter().flat_map(|nested| fields(&scope, nested)))
            .chain(message.enum_type.iter().flat_map(|set| values(&scope, set)))
            .collect()
    }
    let mut all = BTreeSet::new();
    for file in FileDescriptorSet::decode(schema).expect("a descriptor set").file {
        all.extend(file.message_type.iter().flat_map(|message| fields(file.package(), message)));
        all.extend(file.enum_type.iter().flat_map(|set| values(file.package(), set)));
        for service in &file.service {
            all.extend(service.method.iter().map(|method| format!("{}.{} {method:?}", file.package(), service.name())));
        }
    }
    all
}

#[test]
fn the_schema_keeps_every_declaration_of_the_last_release() {
    let released = declarations(include_bytes!("last-release.binpb"));
    assert!(released.iter().any(|line| line.starts_with("causeway.v1.Lease.why = 3 ")), "{released:?}");
    let current = declarations(causeway_rpc::FILE_DESCRIPTOR_SET);
    assert_eq!(released.difference(&current).collect::<Vec<_>>(), [""; 0]);
}
