//! Text that comes from other people: the limits under which chinwag reads it, and the escaping that keeps a
//! terminal, a shell or a spreadsheet from executing it.

pub mod input;
pub mod shell;
pub mod spreadsheet;
pub mod terminal;
