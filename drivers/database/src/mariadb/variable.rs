//! Reads a global variable of a running program from its memory. That takes one system call; a query takes a hundred times as long.
//!
//! The program must be a 64-bit little-endian ELF file that exports the variable, as `mariadbd` does for its plugins.

use std::{fs, io, os::unix::fs::FileExt};

use rustix::process::Pid;

const ELF_64_LITTLE_ENDIAN: &[u8] = b"\x7fELF\x02\x01";
const HEADER_BYTES: u64 = 64;
const SECTION_BYTES: usize = 64;
const SYMBOL_BYTES: usize = 24;
const SHT_DYNSYM: u64 = 11;
const AT_ENTRY: u64 = 9;
/// Maximum size of an ELF table that is read. Those of `mariadbd` have about 1 MiB each.
const TABLE_BYTES_MAX: u64 = 16 << 20;

/// An eight-byte variable in the memory of another process.
pub(super) struct Variable {
    /// The process's memory file. It stays bound to that process: reading fails once it has exited.
    memory: fs::File,
    address: u64,
}

impl Variable {
    pub(super) fn find(process: Pid, name: &str) -> io::Result<Self> {
        let path = |file: &str| format!("/proc/{}/{file}", process.as_raw_nonzero());
        let memory = fs::File::open(path("mem"))?;
        let program = fs::File::open(path("exe"))?;
        let header = read(&program, 0, HEADER_BYTES)?;
        let missing = || io::Error::other(format!("the program does not export {name}"));
        if !header.starts_with(ELF_64_LITTLE_ENDIAN) {
            return Err(missing());
        }

        let symbol = exported(&program, &header, name)?.ok_or_else(missing)?;
        // The program is loaded at a random address, which its entry point reveals.
        let vector = fs::read(path("auxv"))?;
        let entry = vector
            .as_chunks::<16>()
            .0
            .iter()
            .find(|pair| number(&pair[..8]) == AT_ENTRY)
            .ok_or_else(missing)?;
        let address = number(&entry[8..]).wrapping_sub(number(&header[24..32])).wrapping_add(symbol);
        let variable = Self { memory, address };
        variable.value().map(|_| variable)
    }

    /// Reads the value. Blocks while the process changes its memory map.
    pub(super) fn value(&self) -> io::Result<u64> {
        let mut bytes = [0; 8];
        self.memory.read_exact_at(&mut bytes, self.address).map(|()| u64::from_le_bytes(bytes))
    }
}

/// The address of an eight-byte symbol, relative to the program's file.
fn exported(program: &fs::File, header: &[u8], name: &str) -> io::Result<Option<u64>> {
    let table = read(program, number(&header[40..48]), number(&header[60..62]) * SECTION_BYTES as u64)?;
    let (sections, _) = table.as_chunks::<SECTION_BYTES>();
    let contents = |section: &[u8]| read(program, number(&section[24..32]), number(&section[32..40]));
    let Some(symbols) = sections.iter().find(|section| number(&section[4..8]) == SHT_DYNSYM) else {
        return Ok(None);
    };
    let Some(names) = sections.get(number(&symbols[40..44]) as usize) else { return Ok(None) };

    let symbols = contents(symbols)?;
    let names = contents(names)?;
    let name = format!("{name}\0");
    let is_wanted = |symbol: &&[u8; SYMBOL_BYTES]| {
        let from_name = names.get(number(&symbol[..4]) as usize..).unwrap_or_default();
        from_name.starts_with(name.as_bytes()) && number(&symbol[16..]) == 8
    };
    Ok(symbols.as_chunks::<SYMBOL_BYTES>().0.iter().find(is_wanted).map(|symbol| number(&symbol[8..16])))
}

fn read(file: &fs::File, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length.min(TABLE_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

fn number(little_endian: &[u8]) -> u64 {
    little_endian.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
