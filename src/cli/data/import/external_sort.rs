//! An external merge sort, which keeps memory use independent of the file's size. Sorted runs are spilled to an
//! anonymous temporary file. They all share that file, so that the open file limit does not cap their number.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write},
    iter,
    os::unix::fs::FileExt,
    rc::Rc,
};

use serde::{Serialize, de::DeserializeOwned};

type Run<T> = Box<dyn Iterator<Item = io::Result<T>>>;

pub struct ExternalSort<T> {
    buffer: Vec<T>,
    bytes: usize,
    bytes_max: usize,
    runs: Vec<Run<T>>,
    file: Option<Rc<File>>,
}

impl<T: Ord + Serialize + DeserializeOwned + 'static> ExternalSort<T> {
    pub fn new(bytes_max: usize) -> Self {
        Self { buffer: Vec::new(), bytes: 0, bytes_max, runs: Vec::new(), file: None }
    }

    /// Adds an item that occupies `bytes` of memory.
    pub fn push(&mut self, bytes: usize, item: T) -> io::Result<()> {
        self.buffer.push(item);
        self.bytes += bytes;
        if self.bytes >= self.bytes_max { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> io::Result<()> {
        self.buffer.sort_unstable();
        let file = match &self.file {
            Some(file) => Rc::clone(file),
            None => Rc::clone(self.file.insert(tempfile::tempfile()?.into())),
        };
        let mut writer = BufWriter::new(&*file);
        let offset = writer.stream_position()?;
        for item in self.buffer.drain(..) {
            serde_json::to_writer(&mut writer, &item)?;
            writer.write_all(b"\n")?;
        }
        let length = writer.into_inner()?.stream_position()? - offset;

        let lines = BufReader::new(FileCursor { file, offset }.take(length)).lines();
        self.runs.push(Box::new(lines.map(|line| Ok(serde_json::from_str(&line?)?))));
        self.bytes = 0;
        Ok(())
    }

    pub fn into_sorted(self) -> io::Result<impl Iterator<Item = io::Result<T>>> {
        let Self { mut buffer, mut runs, .. } = self;
        buffer.sort_unstable();
        runs.push(Box::new(buffer.into_iter().map(Ok)));

        let run_count = runs.len();
        let mut heads = BinaryHeap::new();
        let mut next_from_run =
            move |run: usize| runs[run].next().transpose().map(|head| head.map(|item| Reverse((item, run))));
        for run in 0..run_count {
            heads.extend(next_from_run(run)?);
        }
        Ok(iter::from_fn(move || {
            let Reverse((item, run)) = heads.pop()?;
            match next_from_run(run) {
                Ok(next) => heads.extend(next),
                Err(error) => return Some(Err(error)),
            }
            Some(Ok(item))
        }))
    }
}

/// Reads a shared file at an independent offset.
struct FileCursor {
    file: Rc<File>,
    offset: u64,
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_is_sorted_with_any_number_of_runs() {
        for bytes_max in [1, 7, 50, 1000] {
            // Multiplying by 37, which is coprime to 50, shuffles the numbers below 50.
            let mut sort = ExternalSort::new(bytes_max);
            (0..100_u32).for_each(|n| sort.push(1, n * 37 % 50).unwrap());
            let each_number_twice = (0..100).map(|n| n / 2);
            assert!(sort.into_sorted().unwrap().map(Result::unwrap).eq(each_number_twice));
        }
    }
}
