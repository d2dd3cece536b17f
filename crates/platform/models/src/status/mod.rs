//! Finds the problems with budgets, prices and the ends of models.

mod budgets;
mod endings;

pub use self::{budgets::budget_problems, endings::ending_models};
