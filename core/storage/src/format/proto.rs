//! Protobuf messages. They are read without copying: etcd's rows and records have few fields, and a file has millions
//! of them. They are written field by field as etcd up to 3.6 does, which also writes numbers that are zero.
//!
//! | bytes  | field |
//! | ------ | --- |
//! | varint | tag: field number << 3, plus the wire type |
//! | varint | wire type 0: the number |
//! | 8      | wire type 1: a number, little-endian |
//! | varint, n | wire type 2: the length n, then n bytes |
//! | 4      | wire type 5: a number, little-endian |
//!
//! A varint has seven bits in each byte, lowest bits first. The upper bit is set if more bytes follow. Source:
//! protobuf's encoding guide.

/// Number of lower bits of a tag that hold the wire type.
const WIRE_BITS: u32 = 3;
/// Length of the longest 64-bit varint, in bytes.
const MAX_VARINT_LENGTH: usize = 10;
/// Highest field number that protobuf allows.
const MAX_FIELD_NUMBER: u64 = (1 << 29) - 1;

/// Error in a protobuf message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProtobufError {
    /// The message ends within a field.
    #[error("the protobuf message is truncated in the middle of a field")]
    Truncated,
    /// A varint has more than 64 bits.
    #[error("a number in the protobuf message has more than 64 bits")]
    TooLong,
    /// A field number is zero or too high.
    #[error("the protobuf message has an invalid field number: {0}")]
    FieldNumber(u64),
    /// etcd's messages do not use this wire type.
    #[error("field {field} of the protobuf message has an unsupported wire type: {wire}")]
    WireType {
        /// Number of the field.
        field: u32,
        /// Wire type of the field.
        wire: u8,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldContent<'b> {
    Number(u64),
    Bytes(&'b [u8]),
    Fixed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageField<'b> {
    pub number: u32,
    pub content: FieldContent<'b>,
}

impl<'b> MessageField<'b> {
    /// Returns the field as a number. Fails for any other type.
    pub(crate) fn as_u64(self) -> Result<u64, ProtobufError> {
        match self.content {
            FieldContent::Number(number) => Ok(number),
            FieldContent::Bytes(_) => Err(ProtobufError::WireType { field: self.number, wire: 2 }),
            FieldContent::Fixed => Err(ProtobufError::WireType { field: self.number, wire: 1 }),
        }
    }

    /// Returns the field as a signed 64-bit number, which protobuf writes in two's complement.
    pub(crate) fn as_i64(self) -> Result<i64, ProtobufError> {
        self.as_u64().map(u64::cast_signed)
    }

    /// Returns the field as bytes. Fails for any other type.
    pub(crate) fn as_bytes(self) -> Result<&'b [u8], ProtobufError> {
        match self.content {
            FieldContent::Bytes(bytes) => Ok(bytes),
            FieldContent::Number(_) => Err(ProtobufError::WireType { field: self.number, wire: 0 }),
            FieldContent::Fixed => Err(ProtobufError::WireType { field: self.number, wire: 1 }),
        }
    }
}

/// Iterator over the fields of a message, in the order of the message. It ends after the first error.
pub(crate) struct MessageFields<'b> {
    rest: &'b [u8],
}

/// Iterates over the fields of a message.
pub(crate) fn read_fields(message: &[u8]) -> MessageFields<'_> {
    MessageFields { rest: message }
}

// Without inlining, decoding takes a quarter of a walk through all rows.
impl<'b> Iterator for MessageFields<'b> {
    type Item = Result<MessageField<'b>, ProtobufError>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }

        let field = self.read_field();
        if field.is_err() {
            self.rest = &[];
        }
        Some(field)
    }
}

impl<'b> MessageFields<'b> {
    #[inline(always)]
    fn read_field(&mut self) -> Result<MessageField<'b>, ProtobufError> {
        let tag = self.read_varint()?;
        let number = tag >> WIRE_BITS;
        let field = match u32::try_from(number) {
            Ok(field) if (1..=MAX_FIELD_NUMBER).contains(&number) => field,
            _ => return Err(ProtobufError::FieldNumber(number)),
        };

        let content = match tag & ((1 << WIRE_BITS) - 1) {
            0 => FieldContent::Number(self.read_varint()?),
            1 => self.take_bytes(8).map(|_| FieldContent::Fixed)?,
            2 => {
                let length = usize::try_from(self.read_varint()?).map_err(|_| ProtobufError::Truncated)?;
                FieldContent::Bytes(self.take_bytes(length)?)
            }
            5 => self.take_bytes(4).map(|_| FieldContent::Fixed)?,
            wire => return Err(ProtobufError::WireType { field, wire: u8::try_from(wire).unwrap_or(u8::MAX) }),
        };
        Ok(MessageField { number: field, content })
    }

    fn take_bytes(&mut self, length: usize) -> Result<&'b [u8], ProtobufError> {
        let (bytes, rest) = self.rest.split_at_checked(length).ok_or(ProtobufError::Truncated)?;
        self.rest = rest;
        Ok(bytes)
    }

    #[inline(always)]
    fn read_varint(&mut self) -> Result<u64, ProtobufError> {
        let (number, rest) = match self.rest {
            [byte @ ..0x80, rest @ ..] => (u64::from(*byte), rest),
            longer => split_varint(longer)?,
        };
        self.rest = rest;
        Ok(number)
    }
}

/// Reads a number from the beginning, and returns it with the remaining bytes.
#[inline]
pub(super) fn split_varint(bytes: &[u8]) -> Result<(u64, &[u8]), ProtobufError> {
    let mut number = 0;
    for (at, byte) in bytes.iter().take(MAX_VARINT_LENGTH).enumerate() {
        let bits = u64::from(byte & 0x7f);
        if at + 1 == MAX_VARINT_LENGTH && bits > 1 {
            return Err(ProtobufError::TooLong);
        }
        number |= bits << (7 * at);
        if byte & 0x80 == 0 {
            return Ok((number, bytes.get(at + 1..).unwrap_or_default()));
        }
    }
    Err(if bytes.len() < MAX_VARINT_LENGTH { ProtobufError::Truncated } else { ProtobufError::TooLong })
}

/// Writes a message.
#[derive(Debug, Clone, Default)]
pub struct MessageWriter(Vec<u8>);

impl MessageWriter {
    /// Continues a message.
    pub(crate) fn after_fields(fields: Vec<u8>) -> Self {
        MessageWriter(fields)
    }

    /// Appends a number field.
    #[must_use]
    pub(crate) fn with_number(mut self, field: u32, number: u64) -> Self {
        self.push_varint(u64::from(field) << WIRE_BITS);
        self.push_varint(number);
        self
    }

    /// Appends a field with bytes or a nested message.
    #[must_use]
    pub fn with_bytes(mut self, field: u32, bytes: &[u8]) -> Self {
        self.push_varint(u64::from(field) << WIRE_BITS | 2);
        self.push_varint(bytes.len() as u64);
        self.0.extend(bytes);
        self
    }

    /// Returns the encoded message.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    pub(super) fn push_varint(&mut self, mut number: u64) {
        while number > 0x7f {
            self.0.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.0.push(number.to_le_bytes()[0]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn collect_fields(message: &[u8]) -> Result<Vec<(u32, FieldContent<'_>)>, ProtobufError> {
        read_fields(message).map(|field| field.map(|field| (field.number, field.content))).collect()
    }

    #[test]
    fn fields_are_read_in_order() {
        let message = b"\x08\x96\x01\x12\x02hi\x19\0\0\0\0\0\0\0\0\x25\0\0\0\0";
        let number = FieldContent::Number(150);
        assert_eq!(
            collect_fields(message),
            Ok(vec![(1, number), (2, FieldContent::Bytes(b"hi")), (3, FieldContent::Fixed), (4, FieldContent::Fixed)])
        );
        assert_eq!(collect_fields(b""), Ok(vec![]));
    }

    #[test]
    fn a_negative_number_takes_ten_bytes() {
        let message = b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        let field = read_fields(message).next().unwrap().unwrap();
        assert_eq!(field.as_i64(), Ok(-1));
        assert_eq!(field.as_bytes(), Err(ProtobufError::WireType { field: 1, wire: 0 }));
    }

    #[test]
    fn written_messages_can_be_read() {
        let numbers = [0, 1, 0x7f, 0x80, 300, u64::from(u32::MAX), u64::MAX];
        for number in numbers {
            let message = MessageWriter::default().with_number(3, number).with_bytes(400, b"text").into_bytes();
            assert_eq!(
                collect_fields(&message),
                Ok(vec![(3, FieldContent::Number(number)), (400, FieldContent::Bytes(b"text"))])
            );
        }
    }

    #[rstest]
    #[case(b"\x08", ProtobufError::Truncated)]
    #[case(b"\x08\x80", ProtobufError::Truncated)]
    #[case(b"\x12\x05abc", ProtobufError::Truncated)]
    #[case(b"\x12\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01abc", ProtobufError::Truncated)]
    #[case(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", ProtobufError::TooLong)]
    #[case(b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", ProtobufError::TooLong)]
    #[case(b"\x00\x00", ProtobufError::FieldNumber(0))]
    #[case(b"\x0b", ProtobufError::WireType { field: 1, wire: 3 })]
    #[case(b"\x0e", ProtobufError::WireType { field: 1, wire: 6 })]
    #[case(b"\x09\0\0\0", ProtobufError::Truncated)]
    fn corrupt_messages_are_refused(#[case] message: &[u8], #[case] malformed: ProtobufError) {
        assert_eq!(collect_fields(message), Err(malformed));
    }
}
