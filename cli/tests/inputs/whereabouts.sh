# For whereabouts.txt.

# treaty_with SERVER NAME: signs a treaty with that server's city, in the files NAME.txt and NAME.signed.txt.
treaty_with() {
    scpctl federate invite valladolid --data personal --until 2099-12-31 --controller 'Town hall' --file "$2.txt" &&
        on "$1" scpctl federate accept "$2.txt" --yes --controller Ayuntamiento && scpctl federate accept "$2.signed.txt" --yes
}
