use super::*;
use etcdsh_core::value::Record;

fn sample_rows() -> Vec<Value> {
    let row = |key: &str, value: Value, size: i64| {
        Value::Record([("key", Value::from(key)), ("value", value), ("size", Value::Size(size))].into_iter().collect())
    };
    vec![row("/a", Value::from("=1+1"), 4), row("/b", Value::Blob(vec![0, 255]), 1500)]
}

fn write_as(format: OutputFormat, data: ResultData<()>) -> Result<String, WriteResultError<()>> {
    let layout = TextLayout::PLAIN;
    let writer = ResultWriter { format, layout, columns: None, language: CommandLanguage::Cli };
    let mut out = Vec::new();
    writer.write(&mut out, data)?;
    Ok(String::from_utf8(out).unwrap())
}

#[test]
fn streams_and_lists_are_written_alike() {
    let mut shown = String::new();
    for format in [OutputFormat::Json, OutputFormat::Jsonl, OutputFormat::Csv, OutputFormat::Md, OutputFormat::Table] {
        let list = write_as(format, ResultData::Value(Value::List(sample_rows()))).unwrap();
        let stream = write_as(format, ResultData::Rows(Box::new(sample_rows().into_iter().map(Ok)))).unwrap();
        assert_eq!(list, stream, "{format:?}");
        shown.push_str(&list);
    }
    insta::assert_snapshot!(shown, @r#"
    [{"key":"/a","value":"=1+1","size":4},{"key":"/b","value":[0,255],"size":1500}]
    {"key":"/a","value":"=1+1","size":4}
    {"key":"/b","value":[0,255],"size":1500}
    key,value,size
    /a,'=1+1,4
    /b,0x00ff,1500
    | key | value | size |
    | --- | --- | --- |
    | /a | =1+1 | 4 B |
    | /b | \\x00\\xff | 1.5 kB |
    key  value     size
    /a   =1+1      4 B
    /b   \x00\xff  1.5 kB
    "#);
}

#[test]
fn a_record_with_variable_fields_is_shown_as_json() {
    let metadata: Record = [("name", Value::from("a\u{202e}"))].into_iter().collect();
    let object: Record = [("kind", Value::from("Pod")), ("metadata", Value::Record(metadata))].into_iter().collect();
    let write = |format| {
        let layout = TextLayout { width: Some(80), colour: true, ..TextLayout::PLAIN };
        let writer = ResultWriter { format, layout, columns: Some(&[]), language: CommandLanguage::Cli };
        let mut out = Vec::new();
        let written: Result<(), WriteResultError<()>> =
            writer.write(&mut out, ResultData::Value(Value::Record(object.clone())));
        written.unwrap();
        String::from_utf8(out).unwrap()
    };
    let expected = "{\n  \"kind\": \"Pod\",\n  \"metadata\": {\n    \"name\": \"a\\u202e\"\n  }\n}\n";
    assert_eq!(write(OutputFormat::Table), expected);
    assert!(write(OutputFormat::Csv).starts_with("kind,metadata\n"));
}

#[test]
fn an_empty_list_is_valid_in_each_format() {
    let write = |format| write_as(format, ResultData::Rows(Box::new(std::iter::empty()))).unwrap();
    assert_eq!([OutputFormat::Json, OutputFormat::Jsonl, OutputFormat::Csv].map(write), ["[]\n", "", ""]);
}

#[test]
fn raw_writes_the_bytes_of_one_value() {
    let record: Record = [("key", Value::from("a")), ("value", Value::from("x\ny"))].into_iter().collect();
    assert_eq!(write_as(OutputFormat::Raw, ResultData::Value(Value::Record(record))).unwrap(), "x\ny");
    assert_eq!(write_as(OutputFormat::Raw, ResultData::Value(Value::Null)).unwrap(), "");
    let unsuitable = |data| matches!(write_as(OutputFormat::Raw, data), Err(WriteResultError::Unsuitable(_)));
    assert!(unsuitable(ResultData::Value(Value::List(sample_rows()))));
    assert!(unsuitable(ResultData::Value(Value::Record([("key", Value::from("a"))].into_iter().collect()))));
}

#[test]
fn rows_before_an_error_are_written() {
    let rows = sample_rows().into_iter().map(Ok).chain([Err(())]);
    let layout = TextLayout::PLAIN;
    for format in [OutputFormat::Table, OutputFormat::Jsonl] {
        let writer = ResultWriter { format, layout, columns: None, language: CommandLanguage::Cli };
        let mut out = Vec::new();
        let rows = rows.clone();
        assert!(matches!(writer.write(&mut out, ResultData::Rows(Box::new(rows))), Err(WriteResultError::Failed(()))));
        assert!(String::from_utf8(out).unwrap().contains("/b"), "{format:?}");
    }
}
