//! Prints the functions that make a channel's topics, such as `tickets({ tenant })`. What they return is a text whose
//! type names the channel's table.

use std::collections::BTreeSet;

use super::schema::{identifier, is_identifier, key};

/// The words that cannot name a constant in a module.
const RESERVED: &str = "arguments await break case catch class const continue debugger default delete do else enum \
    eval export extends false finally for function if implements import in instanceof interface let new null package \
    private protected public return static super switch this throw true try typeof undefined var void while with yield";

/// Prints the functions of one file, each with a name of its own.
pub(super) struct TopicFunctions {
    taken: BTreeSet<String>,
}

impl TopicFunctions {
    pub(super) fn new() -> Self {
        Self { taken: RESERVED.split(' ').map(str::to_owned).collect() }
    }

    /// Prints one function for each pattern of a table. If there are several, their names end with their fixed words.
    pub(super) fn print(&mut self, table: &str, patterns: &[&str]) -> String {
        let mut text = String::new();
        for pattern in patterns {
            let Pattern { fixed, parameters, template } = Pattern::parse(pattern);
            let mut name = table[..1].to_lowercase() + &table[1..];
            if patterns.len() > 1 {
                name += &identifier(&fixed);
            }
            while !self.taken.insert(name.clone()) {
                name.push('_');
            }
            let fields =
                parameters.iter().map(|it| format!("{}: string | number | bigint", key(it)));
            let fields = Vec::from_iter(fields).join("; ");
            let argument = if fields.is_empty() { fields } else { format!("path: {{ {fields} }}") };
            let topic = format!("string & {{ readonly table?: {table} }}");
            text += &format!("export const {name} = ({argument}): {topic} => `{template}`;\n");
        }
        text
    }
}

#[derive(Default)]
struct Pattern<'a> {
    /// The text outside the parameters.
    fixed: String,
    parameters: Vec<&'a str>,
    /// The contents of the template literal that makes a topic.
    template: String,
}

impl<'a> Pattern<'a> {
    fn parse(mut rest: &'a str) -> Self {
        let mut pattern = Self::default();
        while let Some(letter) = rest.chars().next() {
            // A doubled brace stands for itself.
            let is_doubled = rest.starts_with("{{") || rest.starts_with("}}");
            let parameter = rest.strip_prefix('{').filter(|_| !is_doubled);
            if let Some((name, after)) = parameter.and_then(|it| it.split_once('}')) {
                pattern.add_parameter(name.trim_start_matches('*'));
                rest = after;
            } else {
                pattern.add_letter(letter);
                rest = &rest[letter.len_utf8() + usize::from(is_doubled)..];
            }
        }
        pattern
    }

    fn add_parameter(&mut self, name: &'a str) {
        let field =
            if is_identifier(name) { format!(".{name}") } else { format!("[{}]", key(name)) };
        self.template += &format!("${{path{field}}}");
        self.parameters.push(name);
    }

    fn add_letter(&mut self, letter: char) {
        if matches!(letter, '`' | '$' | '\\') {
            self.template.push('\\');
        }
        self.template.push(letter);
        self.fixed.push(letter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_pattern_and_table_give_a_valid_function() {
        let text = TopicFunctions::new().print("Class", &["/a`${{}}/user-{user-id}/{*rest}"]);
        assert!(text.starts_with(r#"export const class_ = (path: { "user-id": string"#), "{text}");
        assert!(text.contains(r#"=> `/a\`\${}/user-${path["user-id"]}/${path.rest}`;"#), "{text}");
    }
}
