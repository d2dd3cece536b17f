//! A machine must not get more slots by calling from more of its addresses.

use fleet_client::addresses::machine;

#[test]
fn the_addresses_of_one_machine_count_as_one() {
    let of = |address: &str| machine(address.parse().expect("the address is valid"));
    assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:2"));
    assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
    assert_eq!(of("127.0.0.2"), of("::1"));
    assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
    assert_ne!(of("192.0.2.1"), of("192.0.2.2"));
}
