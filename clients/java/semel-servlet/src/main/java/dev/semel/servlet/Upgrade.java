package dev.semel.servlet;

/** How far an upgrade from release 0.2.0 has come. That release named records differently. */
public enum Upgrade {
    /** Its names are looked up. No instance of that release may still run. */
    READ,
    /** Its records are settled and past the evidence window, or there never were any. */
    DONE
}
