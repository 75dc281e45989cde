//! What a workflow needs permission for, and where its source says so.

use std::cell::RefCell;

use super::{Compiler, compile_with};
use crate::{
    call::Use,
    diagnostics::{Diagnostics, Errors, Position},
};

/// The uses in a source, with their positions.
#[derive(Debug, Default)]
pub struct Uses(Vec<(Use, Position)>);

impl Uses {
    /// Finds the uses in a valid source. That takes as long as compiling it.
    #[must_use]
    pub fn find(source: &str) -> Self {
        let uses = RefCell::default();
        // The caller has compiled the source, so it knows about errors.
        let _ = compile_with("", source, None, Some(&uses));
        uses.into_inner()
    }

    /// Asks `permit` about every use.
    ///
    /// ```
    /// let uses = workflow::Uses::find("name: w\nsteps:\n  - {id: pay, task: {queue: bank}}");
    /// let errors = uses.check("w.yaml", |_| Err("not allowed".to_owned())).unwrap_err();
    /// assert_eq!(errors.to_string(), "w.yaml:3:29: not allowed");
    /// ```
    ///
    /// # Errors
    ///
    /// The reasons that `permit` gave, with their positions.
    pub fn check(&self, file: &str, permit: impl Fn(&Use) -> Result<(), String>) -> Result<(), Errors> {
        let diagnostics = Diagnostics::new(file);
        for (used, at) in &self.0 {
            if let Err(reason) = permit(used) {
                diagnostics.add(*at, reason);
            }
        }
        diagnostics.into_result(Some(()))
    }
}

impl Compiler<'_> {
    /// Notes that the workflow needs permission for something.
    pub(crate) fn uses(&self, used: Use, at: Position) {
        if let Some(uses) = self.uses {
            uses.borrow_mut().0.push((used, at));
        }
    }

    /// Compiles a part in which `arguments` are those after a person's edit, so that reading them needs no warning.
    pub(crate) fn with_edited_arguments<T>(&mut self, compile: impl FnOnce(&Self) -> T) -> T {
        let warnings = self.warnings.take();
        let compiled = compile(self);
        self.warnings = warnings;
        compiled
    }
}
