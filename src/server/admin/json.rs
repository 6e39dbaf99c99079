//! JSON as Apache's server prints it with Jackson: an indent of two blanks for each level of objects, ` : ` after a
//! key, and lists on one line.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use serde_json::{Map, Value};

/// The text of an object.
pub fn text(object: &Map<String, Value>) -> String {
    let mut bytes = Vec::new();
    object.serialize(&mut Serializer::with_formatter(&mut bytes, Jackson::default())).expect("to memory");
    String::from_utf8(bytes).expect("JSON is text")
}

/// Writes the same text piece by piece, for an object that is too large for memory.
pub struct Writer<'a> {
    out: &'a mut dyn Write,
    format: Jackson,
    /// Whether the innermost object or list is still empty.
    is_first: bool,
}

impl<'a> Writer<'a> {
    /// Begins the outermost object.
    pub fn new(out: &'a mut dyn Write) -> io::Result<Writer<'a>> {
        let mut format = Jackson::default();
        format.begin_object(out)?;
        Ok(Writer { out, format, is_first: true })
    }

    pub fn field(&mut self, key: &str, value: &impl Serialize) -> io::Result<()> {
        self.key(key)?;
        self.value(value)
    }

    /// Begins a field whose value is an object.
    pub fn begin_object(&mut self, key: &str) -> io::Result<()> {
        self.key(key)?;
        self.is_first = true;
        self.format.begin_object(self.out)
    }

    pub fn end_object(&mut self) -> io::Result<()> {
        self.format.has_value = !std::mem::take(&mut self.is_first);
        self.format.end_object(self.out)
    }

    /// Begins a field whose value is a list.
    pub fn begin_list(&mut self, key: &str) -> io::Result<()> {
        self.key(key)?;
        self.is_first = true;
        self.format.begin_array(self.out)
    }

    pub fn item(&mut self, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
        self.format.begin_array_value(self.out, std::mem::take(&mut self.is_first))?;
        self.value(value)
    }

    pub fn end_list(&mut self) -> io::Result<()> {
        self.is_first = false;
        self.format.end_array(self.out)
    }

    fn key(&mut self, key: &str) -> io::Result<()> {
        self.format.begin_object_key(self.out, std::mem::take(&mut self.is_first))?;
        self.value(key)?;
        self.format.begin_object_value(self.out)
    }

    fn value(&mut self, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
        let format = Jackson { depth: self.format.depth, has_value: false };
        Ok(value.serialize(&mut Serializer::with_formatter(&mut *self.out, format))?)
    }
}

#[derive(Default)]
struct Jackson {
    /// The number of objects that contain the current position.
    depth: usize,
    /// The current object has a value.
    has_value: bool,
}

impl Jackson {
    fn new_line<W: ?Sized + Write>(&self, out: &mut W) -> io::Result<()> {
        out.write_all(b"\n")?;
        for _ in 0..self.depth {
            out.write_all(b"  ")?;
        }
        Ok(())
    }
}

impl Formatter for Jackson {
    fn begin_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.depth += 1;
        self.has_value = false;
        out.write_all(b"{")
    }

    fn end_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.depth -= 1;
        if self.has_value {
            self.new_line(out)?
        } else {
            out.write_all(b" ")?
        }
        out.write_all(b"}")
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        if !first {
            out.write_all(b",")?;
        }
        self.new_line(out)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        out.write_all(b" : ")
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, _: &mut W) -> io::Result<()> {
        self.has_value = true;
        Ok(())
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        out.write_all(if first { b" " } else { b", " })
    }

    fn end_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        out.write_all(b" ]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn objects_are_printed_as_jackson_prints_them() {
        let value = json!({
            "connections": [{"ip": "127.0.0.1:1", "ops": 1}, {"ip": "x\"y", "ops": []}],
            "paths": {"7": ["/a", "/b"]},
            "none": {},
            "zxid": -1,
            "avg": 0.5,
            "error": null,
        });
        let expected = r#"{
  "connections" : [ {
    "ip" : "127.0.0.1:1",
    "ops" : 1
  }, {
    "ip" : "x\"y",
    "ops" : [ ]
  } ],
  "paths" : {
    "7" : [ "/a", "/b" ]
  },
  "none" : { },
  "zxid" : -1,
  "avg" : 0.5,
  "error" : null
}"#;
        assert_eq!(text(value.as_object().expect("an object")), expected);
        let mut bytes = Vec::new();
        write_in_pieces(&value, &mut bytes).expect("to memory");
        assert_eq!(String::from_utf8_lossy(&bytes), expected);
    }

    fn write_in_pieces(value: &Value, out: &mut dyn Write) -> io::Result<()> {
        let mut json = Writer::new(out)?;
        json.begin_list("connections")?;
        json.item(&value["connections"][0])?;
        json.item(&value["connections"][1])?;
        json.end_list()?;
        json.begin_object("paths")?;
        json.begin_list("7")?;
        json.item("/a")?;
        json.item("/b")?;
        json.end_list()?;
        json.end_object()?;
        json.begin_object("none")?;
        json.end_object()?;
        for key in ["zxid", "avg", "error"] {
            json.field(key, &value[key])?;
        }
        json.end_object()
    }
}
