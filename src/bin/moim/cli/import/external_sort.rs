//! External merge sort, so that memory does not grow with a file. Sorted runs go to temporary files without a name, which
//! disappear with the process.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    io::{self, BufReader, BufWriter, Seek},
    iter,
};

use serde::{Serialize, de::DeserializeOwned};

type Run<T> = Box<dyn Iterator<Item = io::Result<T>>>;

pub struct ExternalSort<T> {
    buffer: Vec<T>,
    bytes: usize,
    bytes_max: usize,
    runs: Vec<Run<T>>,
}

impl<T: Ord + Serialize + DeserializeOwned + 'static> ExternalSort<T> {
    pub fn new(bytes_max: usize) -> Self {
        Self { buffer: Vec::new(), bytes: 0, bytes_max, runs: Vec::new() }
    }

    /// Adds an item that takes this many bytes of memory.
    pub fn push(&mut self, bytes: usize, item: T) -> io::Result<()> {
        self.buffer.push(item);
        self.bytes += bytes;
        if self.bytes >= self.bytes_max { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> io::Result<()> {
        self.buffer.sort_unstable();
        let mut writer = BufWriter::new(tempfile::tempfile()?);
        self.buffer.drain(..).try_for_each(|item| serde_json::to_writer(&mut writer, &[item]))?;
        let mut file: File = writer.into_inner()?;
        file.rewind()?;
        // Each item is in an array of its own, so that items of any type are delimited.
        let items = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter::<[T; 1]>();
        self.runs.push(Box::new(items.map(|read| Ok(read.map(|[item]| item)?))));
        self.bytes = 0;
        Ok(())
    }

    /// Merges the runs.
    pub fn into_sorted(self) -> io::Result<impl Iterator<Item = io::Result<T>>> {
        let Self { mut buffer, mut runs, .. } = self;
        buffer.sort_unstable();
        runs.push(Box::new(buffer.into_iter().map(Ok)));
        let (count, mut heads) = (runs.len(), BinaryHeap::new());
        let mut head_of =
            move |run: usize| runs[run].next().transpose().map(|head| head.map(|item| Reverse((item, run))));
        for run in 0..count {
            heads.extend(head_of(run)?);
        }
        Ok(iter::from_fn(move || {
            let Reverse((item, run)) = heads.pop()?;
            Some(head_of(run).map(|next| heads.extend(next)).map(|()| item))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_is_sorted_with_any_number_of_runs() {
        for bytes_max in [1, 7, 50, 1000] {
            let mut sort = ExternalSort::new(bytes_max);
            (0..100_u32).for_each(|n| sort.push(1, n * 37 % 50).unwrap());
            assert!(sort.into_sorted().unwrap().map(Result::unwrap).eq((0..100).map(|n| n / 2)));
        }
    }
}
