//! The colours of all output. A terminal does not report its background, so each default has a contrast ratio of 4.5
//! on both white and black, or its own background. The 16 named colours cannot guarantee that.

use nu_ansi_term::{Color, Style};
use parking_lot::RwLock;

etcdsh_base::choice! {
    /// A part of the output that has a colour.
    pub enum ColourRole {
        Prompt = "prompt",
        Suggestion = "suggestion",
        Command = "command",
        Keyword = "keyword",
        Text = "text",
        Number = "number",
        Comment = "comment",
        Good = "good",
        Warning = "warning",
        Error = "error",
    }
}

/// Styles that the user has set, oldest first.
static CHOSEN_STYLES: RwLock<Vec<(ColourRole, Style)>> = RwLock::new(Vec::new());

const COLOUR_NAMES: [&str; 8] = ["black", "red", "green", "yellow", "blue", "magenta", "cyan", "white"];

impl ColourRole {
    /// Returns the user's style, or the default.
    pub fn style(self) -> Style {
        match CHOSEN_STYLES.read().iter().rfind(|(role, _)| *role == self) {
            Some((_, style)) => *style,
            None => self.default_style(),
        }
    }

    /// Sets the style for the rest of the process.
    pub fn set_style(self, style: Style) {
        CHOSEN_STYLES.write().push((self, style));
    }

    fn default_style(self) -> Style {
        match self {
            ColourRole::Prompt | ColourRole::Text | ColourRole::Good => Color::Fixed(29).normal(),
            ColourRole::Suggestion | ColourRole::Comment => Color::Fixed(243).normal(),
            ColourRole::Command => Color::Fixed(63).normal(),
            ColourRole::Keyword => Color::Fixed(98).bold(),
            ColourRole::Number => Color::Fixed(163).normal(),
            ColourRole::Warning => Color::Fixed(16).on(Color::Fixed(214)),
            ColourRole::Error => Color::Fixed(231).on(Color::Fixed(160)).bold(),
        }
    }
}

/// Parses a style such as `bold red`, `208`, `#005f87 on white` or `plain`.
///
/// # Errors
/// Returns the word that is neither a colour nor an attribute.
pub fn parse_style(text: &str) -> Result<Style, &str> {
    let mut style = Style::new();
    let mut words = text.split_whitespace();
    while let Some(word) = words.next() {
        style = match word {
            "plain" => style,
            "bold" => style.bold(),
            "dim" => style.dimmed(),
            "italic" => style.italic(),
            "underline" => style.underline(),
            "reverse" => style.reverse(),
            "on" => {
                let background = words.next().ok_or(word)?;
                style.on(parse_colour(background).ok_or(background)?)
            }
            _ => style.fg(parse_colour(word).ok_or(word)?),
        };
    }
    Ok(style)
}

fn parse_colour(word: &str) -> Option<Color> {
    if let Some(digits) = word.strip_prefix('#')
        && digits.len() == 6
    {
        let [_, red, green, blue] = u32::from_str_radix(digits, 16).ok()?.to_be_bytes();
        return Some(Color::Rgb(red, green, blue));
    }

    match COLOUR_NAMES.into_iter().zip(0..).find(|(name, _)| *name == word) {
        Some((_, number)) => Some(Color::Fixed(number)),
        None => word.parse().ok().map(Color::Fixed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the relative luminance of a colour of xterm's cube or grey ramp, as WCAG defines it.
    fn luminance(colour: Color) -> f64 {
        let level = |step: u8| if step == 0 { 0 } else { 55 + 40 * step };
        let channels = match colour {
            Color::Fixed(number @ 232..) => [8 + 10 * (number - 232); 3],
            Color::Fixed(number @ 16..) => [36, 6, 1].map(|place| level((number - 16) / place % 6)),
            other => panic!("{other:?} depends on the terminal"),
        };
        let [red, green, blue] = channels.map(|value| match f64::from(value) / 255.0 {
            dark @ ..=0.04045 => dark / 12.92,
            light => ((light + 0.055) / 1.055).powf(2.4),
        });
        0.2126 * red + 0.7152 * green + 0.0722 * blue
    }

    #[test]
    fn defaults_are_readable_on_white_and_on_black() {
        for role in ColourRole::ALL {
            let style = role.default_style();
            let text = luminance(style.foreground.unwrap());
            for terminal in [0.0, 1.0] {
                let behind = style.background.map_or(terminal, luminance);
                let contrast = (text.max(behind) + 0.05) / (text.min(behind) + 0.05);
                assert!(contrast >= 4.5, "{role:?} on {terminal}: {contrast}");
            }
        }
    }

    #[test]
    fn styles_are_parsed() {
        assert_eq!(parse_style("bold red"), Ok(Color::Fixed(1).bold()));
        assert_eq!(parse_style("#005f87 on 231"), Ok(Color::Rgb(0, 0x5f, 0x87).on(Color::Fixed(231))));
        assert_eq!(parse_style("plain"), Ok(Style::new()));
        assert_eq!(["bold rde", "256", "red on", "#12"].map(parse_style), ["rde", "256", "on", "#12"].map(Err));
    }
}
