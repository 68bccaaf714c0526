//! A VM's screen: a VGA card, a USB tablet, and QEMU's VNC server on a unix socket.
//!
//! - **Standard VGA** needs no driver in any guest or firmware.
//! - **The tablet** reports absolute positions, so the guest's pointer follows the viewer's. Guests without an xHCI driver use
//!   the PS/2 mouse.
//! - **libvirt chooses the socket**, in the domain's private directory. No TCP port is opened, so VNC needs no password.
//! - **Fixed slots** on the root bus: disks and cards keep the PCI addresses that they had without a screen.

use std::{io, path::PathBuf};

use quick_xml::{Reader, events::Event};

use super::{Xml, leaf, node};

pub(super) fn devices(xml: &mut Xml) -> io::Result<()> {
    let at = |slot| [("type", "pci"), ("bus", "0x00"), ("slot", slot), ("function", "0x0")];
    node(xml, "controller", &[("type", "usb"), ("model", "qemu-xhci"), ("ports", "1")], |xml| {
        leaf(xml, "address", &at("0x11"))
    })?;
    leaf(xml, "input", &[("type", "tablet"), ("bus", "usb")])?;

    // A viewer that asks for exclusive access does not disconnect the others.
    node(xml, "graphics", &[("type", "vnc"), ("sharePolicy", "ignore")], |xml| {
        leaf(xml, "listen", &[("type", "socket")])
    })?;

    node(xml, "video", &[], |xml| {
        leaf(xml, "model", &[("type", "vga")])?;
        leaf(xml, "address", &at("0x12"))
    })
}

/// The VNC socket in the XML of a running domain, or `None` if an earlier release started it without a
/// screen.
pub fn socket(domain: &str) -> Result<Option<PathBuf>, quick_xml::Error> {
    let mut reader = Reader::from_str(domain);
    loop {
        match reader.read_event()? {
            Event::Start(element) | Event::Empty(element) if element.name().as_ref() == "graphics" => {
                let Some(path) = element.try_get_attribute("socket")? else { continue };
                return Ok(Some(path.value.into_owned().into()));
            }
            Event::Eof => return Ok(None),
            _ => {}
        }
    }
}
