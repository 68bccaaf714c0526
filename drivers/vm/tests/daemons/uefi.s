# A program that UEFI starts: says "up" on the serial line, and sleeps. Its file is written as it lies in memory, so the
# headers are here too.
        .code64
        .set    size, 0x400
base:   .ascii  "MZ"
        .org    0x3c
        .long   pe - base
pe:     .ascii  "PE\0\0"
        .word   0x8664, 1               # for this processor; one section
        .long   0, 0, 0
        .word   section - optional, 0x22 # a program that may lie anywhere
optional:
        .word   0x20b, 0
        .long   0x200, 0, 0             # bytes of code
        .long   start - base, 0x200     # where it begins
        .quad   0                       # where it would like to lie
        .long   0x200, 0x200            # in memory as in the file
        .word   0, 0, 0, 0, 0, 0
        .long   0, size, 0x200, 0
        .word   10, 0                   # a program of UEFI
        .quad   0, 0, 0, 0
        .long   0, 6
        .quad   0, 0, 0, 0, 0, 0        # nothing to move
section:
        .ascii  ".text\0\0\0"
        .long   0x200, 0x200, 0x200, 0x200, 0, 0
        .word   0, 0
        .long   0x60000020

        .org    0x200
start:  mov     $0x3f8, %edx
        lea     up(%rip), %rsi
1:      lodsb
        test    %al, %al
        jz      2f
        out     %al, %dx
        jmp     1b
2:      hlt
        jmp     2b
up:     .asciz  "up\r\n"
        .org    size
