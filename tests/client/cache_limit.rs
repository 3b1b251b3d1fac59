//! No PRAGMA lets SQLite keep a large transaction to itself, where its size is not checked.

use crate::serve;
use crate::support::client::Value;

#[test]
fn a_large_cache_and_no_spills_are_accepted_without_effect_for_any_schema() {
    let (_node, mut client) = serve();
    let names = ["cache_size", "cache_spill", "temp.cache_size"];
    let before = names.map(|name| client.query(&format!("PRAGMA {name}"), &[]).rows());
    for pragma in [
        "cache_size=-2000000",
        "main.CACHE_SIZE=16385",
        "temp.cache_size=0x100000",
        "default_cache_size=-20000",
        "cache_spill=OFF",
        "temp.cache_spill=OFF",
        "cache_spill=256",
        "cache_spill=1000001",
    ] {
        client.exec(&format!("PRAGMA {pragma}"), &[]).assert_ok();
        assert_eq!(names.map(|name| client.query(&format!("PRAGMA {name}"), &[]).rows()), before, "{pragma}");
    }
    for size in [-65536, 16384, 0] {
        client.exec(&format!("PRAGMA cache_size={size}"), &[]).assert_ok();
        assert_eq!(client.query("PRAGMA cache_size", &[]).rows(), [[Value::Integer(size)]]);
    }
}
