//! Extracts headings, links and code from the Markdown docs.

use pulldown_cmark::{
    CodeBlockKind, Event, HeadingLevel, Options, Parser, Tag, TextMergeWithOffset,
};

/// The parts of a page that the tests check or execute.
#[derive(Default)]
pub struct Markdown {
    /// The source text of each heading, without the leading `#`.
    pub headings: Vec<String>,
    /// The destinations of all links and images.
    pub links: Vec<String>,
    pub inline_code: Vec<String>,
    pub blocks: Vec<CodeBlock>,
}

/// A fenced code block.
pub struct CodeBlock {
    /// The nearest level 1 or level 2 heading above the block.
    pub section: String,
    /// The text after the opening fence, such as `sh run`.
    pub info: String,
    pub code: String,
}

impl Markdown {
    pub fn parse(text: &str) -> Self {
        let (mut page, mut section) = (Self::default(), "");
        let parser = Parser::new_ext(text, Options::ENABLE_TABLES);
        let mut events = TextMergeWithOffset::new(parser.into_offset_iter());
        while let Some((event, source)) = events.next() {
            match event {
                Event::Start(Tag::Heading { level, .. }) => {
                    let heading = text[source].trim_start_matches('#').trim();
                    page.headings.push(heading.to_owned());
                    if level <= HeadingLevel::H2 {
                        section = heading;
                    }
                }
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) => {
                    page.blocks.push(CodeBlock {
                        section: section.to_owned(),
                        info: info.into_string(),
                        code: match events.next() {
                            Some((Event::Text(code), _)) => code.into_string(),
                            _ => String::new(),
                        },
                    });
                }
                Event::Code(code) => page.inline_code.push(code.into_string()),
                _ => {}
            }
        }
        page
    }

    /// Returns the code blocks whose info string starts with `language`.
    pub fn blocks_with_language(&self, language: &str) -> impl Iterator<Item = &CodeBlock> {
        self.blocks
            .iter()
            .filter(move |block| block.info.starts_with(language))
    }
}
