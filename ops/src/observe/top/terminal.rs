//! The terminal in full-screen mode.

use std::io::{self, IsTerminal};
use std::mem::ManuallyDrop;

use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Input {
    Quit,
    Resize,
}

/// Restores the terminal when it is dropped.
pub(super) struct FullScreen {
    /// Never dropped, because its destructor panics after a hangup.
    terminal: ManuallyDrop<DefaultTerminal>,
    inputs: mpsc::Receiver<Input>,
}

impl FullScreen {
    pub(super) fn is_available() -> bool {
        io::stdin().is_terminal() && io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
    }

    pub(super) fn enter() -> io::Result<Self> {
        let terminal = ratatui::try_init().inspect_err(|_| drop(ratatui::try_restore()))?;
        let (sender, inputs) = mpsc::channel(1);
        let screen = Self { terminal: ManuallyDrop::new(terminal), inputs };
        // Not a blocking task: a read cannot be cancelled, and would delay the runtime's shutdown.
        std::thread::Builder::new().spawn(move || read_inputs(&sender))?;
        Ok(screen)
    }

    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        self.terminal.draw(render).map(drop)
    }

    pub(super) async fn input(&mut self) -> Input {
        self.inputs.recv().await.unwrap_or(Input::Quit)
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        drop(self.terminal.show_cursor());
        drop(ratatui::try_restore());
    }
}

/// Returns when the user quits.
fn read_inputs(inputs: &mpsc::Sender<Input>) {
    while let Ok(event) = event::read() {
        match event {
            Event::Key(key) if key.code == KeyCode::Char('q') => return,
            Event::Key(key) if key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL) => return,
            // A full channel already causes a redraw.
            Event::Resize(..) => drop(inputs.try_send(Input::Resize)),
            _ => {}
        }
    }
}
