//! Draws the picture of the README from a real terminal.

use std::time::Duration;

use etcdsh_tests::pages::{read_page, work_tree_root};
use etcdsh_tests::{TestCluster, wait_until_within, with_tls};
use vt100::{Color, Screen};

use super::add_etcdsh_to_path;
use crate::fixtures::terminal::TestTerminal;

const PICTURE: &str = "docs/getting-started/recovery.svg";
const ROWS: u16 = 100;
const COLUMNS: u16 = 110;
/// The size of a character, in pixels.
const WIDTH: usize = 8;
const HEIGHT: usize = 18;

/// Converts a colour of the 256-colour palette. etcdsh does not use the first 16, which depend on the terminal.
fn format_colour(colour: Color) -> Option<String> {
    let [red, green, blue] = match colour {
        Color::Idx(number @ 232..) => [8 + 10 * (number - 232); 3],
        Color::Idx(number @ 16..) => {
            [36, 6, 1].map(|place| [0, 95, 135, 175, 215, 255][usize::from((number - 16) / place % 6)])
        }
        _ => return None,
    };
    Some(format!("#{red:02x}{green:02x}{blue:02x}"))
}

fn draw_screen(screen: &Screen) -> String {
    let rows = screen.cursor_position().0;
    let width = usize::from(COLUMNS + 4) * WIDTH;
    let height = usize::from(rows + 2) * HEIGHT;
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
         font-family='Menlo, DejaVu Sans Mono, monospace' font-size='13.3'>\n\
         <rect width='100%' height='100%' rx='8' fill='#f6f8fa'/>\n"
    );
    let style = |cell: &vt100::Cell| (cell.fgcolor(), cell.bgcolor(), cell.bold(), cell.has_contents());
    for row in 0..rows {
        let cells: Vec<_> = (0..COLUMNS).filter_map(|column| screen.cell(row, column)).collect();
        let mut x = 2 * WIDTH;
        let y = usize::from(row + 1) * HEIGHT;
        for run in cells.chunk_by(|a, b| style(a) == style(b)) {
            let text = run.iter().map(|cell| cell.contents()).collect::<String>();
            let length = run.len() * WIDTH;
            if let Some(fill) = format_colour(run[0].bgcolor()) {
                svg += &format!("<rect x='{x}' y='{y}' width='{length}' height='{HEIGHT}' fill='{fill}'/>\n");
            }
            if !text.trim().is_empty() {
                svg += &format!(
                    "<text x='{x}' y='{}' textLength='{length}' fill='{}' font-weight='{}' xml:space='preserve'>{}</text>\n",
                    y + HEIGHT * 3 / 4,
                    format_colour(run[0].fgcolor()).as_deref().unwrap_or("#1f2328"),
                    if run[0].bold() { "bold" } else { "normal" },
                    text.replace('&', "&amp;").replace('<', "&lt;"),
                );
            }
            x += length;
        }
    }
    svg + "</svg>\n"
}

/// IDs, times and the leader differ in each run, so only the states are compared with the committed picture.
#[test]
fn picture_of_the_readme_shows_a_recovery() {
    let cluster = TestCluster::start("3.6", with_tls(3));
    add_etcdsh_to_path(&cluster);
    let mut bash = cluster.command("bash".into());
    let terminal = TestTerminal::start(bash.args(["-c", &read_page("tests/manual/picture.sh")]), ROWS, COLUMNS);
    let output = wait_until_within(Duration::from_secs(480), "the script ends", || {
        let output = terminal.read_output();
        if output.ends_with(" ended") { Ok(output) } else { Err(output) }
    });
    assert!(output.ends_with("status 0 ended"), "{output}");
    let mut parser = vt100::Parser::new(ROWS.try_into().unwrap(), COLUMNS.try_into().unwrap(), 0);
    parser.process(output.as_bytes());
    let picture = draw_screen(parser.screen());
    if std::env::var_os("ETCDSH_UPDATE").is_some() {
        std::fs::write(work_tree_root().join(PICTURE), &picture).unwrap();
    }
    for word in ["cluster recover", "down", "healthy"] {
        assert!(picture.contains(word) && read_page(PICTURE).contains(word), "{word} is missing:\n{output}");
    }
}
