//! The server as its users meet it: through the client library, the command line, and the commands that set it up.

mod cli;
mod native;
mod serve;
mod setup;
mod tutorial;
