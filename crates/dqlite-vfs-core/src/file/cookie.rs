//! Schema cookie: the number in page 1 by which SQLite knows that the schema it has parsed is still the right one.
//!
//! It only counts changes, so a database that was recovered, restored or made anew may have another schema under the same
//! number. Where that may have happened, SQLite is shown a number that it has never seen. What is stored stays as it is.

use dqlite_formats::btree::header::{COOKIE, field, set_field};

/// Translates between the stored cookie and the one that a connection's SQLite sees.
#[derive(Debug, Default)]
pub struct Cookie {
    /// What is added to the stored one.
    shift: u32,
    /// The highest one that SQLite has seen or written.
    highest: u32,
    /// The stored one may not go on from those before.
    is_doubted: bool,
}

impl Cookie {
    /// The next version may have any schema, whatever its cookie.
    pub fn doubt(&mut self) {
        self.is_doubted = true;
    }

    /// The cookie to show for a stored one.
    pub fn show(&mut self, stored: u32) -> u32 {
        if std::mem::take(&mut self.is_doubted) && stored.wrapping_add(self.shift) <= self.highest {
            self.highest = self.highest.wrapping_add(1);
            self.shift = self.highest.wrapping_sub(stored);
        }
        let shown = stored.wrapping_add(self.shift);
        self.highest = self.highest.max(shown);
        shown
    }

    /// Turns the cookie in an image of page 1 that SQLite wrote into the one to store.
    pub fn store(&mut self, image: &mut [u8]) {
        let written = field(image, COOKIE);
        self.highest = self.highest.max(written);
        set_field(image, COOKIE, written.wrapping_sub(self.shift));
    }
}

#[cfg(test)]
mod tests {
    use super::{COOKIE, Cookie};

    #[test]
    fn no_number_is_shown_twice_across_a_doubt_and_the_stored_ones_count_on() {
        let mut cookie = Cookie::default();
        assert_eq!((cookie.show(5), cookie.show(5)), (5, 5));
        cookie.doubt();
        assert_eq!(cookie.show(7), 7, "it is new by itself");
        for (stored, shown) in [(7, 8), (3, 9)] {
            cookie.doubt();
            assert_eq!((cookie.show(stored), cookie.show(stored)), (shown, shown));
        }
        let mut image = [0; 100];
        image[COOKIE..COOKIE + 4].copy_from_slice(&10_u32.to_be_bytes());
        cookie.store(&mut image);
        assert_eq!(image[COOKIE..COOKIE + 4], 4_u32.to_be_bytes());
        cookie.doubt();
        assert_eq!(cookie.show(4), 11);
    }
}
