//! Well-known region codes: those of cities, their airports and hosting providers' sites.

use causeway_rpc::v1::Region;

use crate::client::person::host_name;

/// Codes, name, latitude and longitude.
type City = (&'static str, &'static str, f64, f64);

const CITIES: &[City] = &[
    ("akl", "Auckland", -36.8, 174.8),
    ("ams", "Amsterdam", 52.4, 4.9),
    ("ash iad", "Ashburn", 39.0, -77.5),
    ("atl", "Atlanta", 33.7, -84.4),
    ("ber", "Berlin", 52.5, 13.4),
    ("bjs pek", "Beijing", 39.9, 116.4),
    ("bkk", "Bangkok", 13.8, 100.5),
    ("blr", "Bengaluru", 13.0, 77.6),
    ("bom", "Mumbai", 19.1, 72.9),
    ("can", "Guangzhou", 23.1, 113.3),
    ("chi ord", "Chicago", 41.9, -87.6),
    ("cpt", "Cape Town", -33.9, 18.4),
    ("dal dfw", "Dallas", 32.8, -96.8),
    ("del", "Delhi", 28.6, 77.2),
    ("den", "Denver", 39.7, -105.0),
    ("dub", "Dublin", 53.3, -6.3),
    ("dxb dbi", "Dubai", 25.2, 55.3),
    ("fra", "Frankfurt", 50.1, 8.7),
    ("fsn", "Falkenstein", 50.5, 12.4),
    ("hel", "Helsinki", 60.2, 24.9),
    ("hil", "Hillsboro", 45.5, -123.0),
    ("hkg", "Hong Kong", 22.3, 114.2),
    ("ist", "Istanbul", 41.0, 29.0),
    ("jkt cgk", "Jakarta", -6.2, 106.8),
    ("jnb", "Johannesburg", -26.2, 28.0),
    ("lax", "Los Angeles", 34.1, -118.2),
    ("lon lhr", "London", 51.5, -0.1),
    ("mad", "Madrid", 40.4, -3.7),
    ("mel", "Melbourne", -37.8, 145.0),
    ("mex", "Mexico City", 19.4, -99.1),
    ("mia", "Miami", 25.8, -80.2),
    ("mil mxp", "Milan", 45.5, 9.2),
    ("nbg nue", "Nuremberg", 49.5, 11.1),
    ("nbo", "Nairobi", -1.3, 36.8),
    ("nyc jfk ewr", "New York", 40.7, -74.0),
    ("osa kix", "Osaka", 34.7, 135.5),
    ("osl", "Oslo", 59.9, 10.8),
    ("par cdg", "Paris", 48.9, 2.4),
    ("sao gru", "São Paulo", -23.6, -46.6),
    ("scl", "Santiago", -33.4, -70.7),
    ("sea", "Seattle", 47.6, -122.3),
    ("sel icn", "Seoul", 37.6, 127.0),
    ("sfo", "San Francisco", 37.8, -122.4),
    ("sha pvg", "Shanghai", 31.2, 121.5),
    ("sin sgp", "Singapore", 1.3, 103.8),
    ("sjc", "San Jose", 37.3, -121.9),
    ("sto arn", "Stockholm", 59.3, 18.1),
    ("syd", "Sydney", -33.9, 151.2),
    ("tlv", "Tel Aviv", 32.1, 34.8),
    ("tor yyz", "Toronto", 43.7, -79.4),
    ("tpe", "Taipei", 25.0, 121.6),
    ("tyo tok nrt", "Tokyo", 35.7, 139.7),
    ("vie", "Vienna", 48.2, 16.4),
    ("waw", "Warsaw", 52.2, 21.0),
    ("yul", "Montreal", 45.5, -73.6),
    ("zrh", "Zurich", 47.4, 8.5),
];

/// The letters that start a name such as `fra1` or `nyc.example.com`.
fn prefix(name: &str) -> String {
    name.chars().take_while(char::is_ascii_alphabetic).collect::<String>().to_ascii_lowercase()
}

fn city(name: &str) -> Option<&'static City> {
    let prefix = prefix(name);
    CITIES.iter().find(|(codes, ..)| codes.split(' ').any(|code| code == prefix))
}

pub(crate) fn region(id: u64, code: &str) -> Region {
    let city = city(code);
    let name = city.map_or(code, |city| city.1).to_owned();
    Region { id, code: code.to_owned(), name, latitude: city.map(|city| city.2), longitude: city.map(|city| city.3) }
}

/// The known region code at the start of `host`, or else at the start of this machine's host name.
pub(crate) fn guess(host: &str) -> Option<String> {
    [host, &host_name()].into_iter().find(|name| city(name).is_some()).map(prefix)
}
