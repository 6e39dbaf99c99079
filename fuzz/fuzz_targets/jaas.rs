//! JAAS files: the sections of a file stay the same when they are written in quotes and parsed again.
#![no_main]

use std::fmt::Write as _;

use libfuzzer_sys::fuzz_target;
use ringkeeper_core::auth::jaas::{self, Sections};
use ringkeeper_core::auth::kerberos::{Keytab, Tickets};

fuzz_target!(|data: &[u8]| {
    let property = |name: &str| (name == "a").then(|| "b".to_owned());
    let Ok(sections) = jaas::parse(&String::from_utf8_lossy(data), &property) else { return };
    for module in sections.values().flatten() {
        let _ = (Tickets::of(module), Keytab::of(module, "zookeeper"));
    }
    let text = written(&sections);
    // A property (`${...}`) in the text would be expanded a second time.
    if !text.contains("${") {
        assert!(jaas::parse(&text, &property).as_ref() == Ok(&sections), "{text}");
    }
});

fn written(sections: &Sections) -> String {
    let mut text = String::new();
    for (name, modules) in sections {
        write!(text, "{} {{", quoted(name)).expect("a string takes any text");
        for module in modules {
            let flag = if module.may_fail { "optional" } else { "required" };
            write!(text, "{} {flag}", quoted(&module.class)).expect("a string takes any text");
            for (key, value) in &module.options {
                write!(text, " {}={}", quoted(key), quoted(value)).expect("a string takes any text");
            }
            text.push(';');
        }
        text.push_str("};\n");
    }
    text
}

fn quoted(text: &str) -> String {
    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('\r', "\\r");
    format!("\"{escaped}\"")
}
