// Logins, roles, approvals and servers in maintenance: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "Two-person rule of the city": [
    "Regra das duas pessoas da cidade",
    "Regla de las dos personas de la ciudad",
    "Κανόνας δύο ατόμων της πόλης",
  ],
  "You have no role in any project, so you see no service.": [
    "Não tem função em nenhum projeto, por isso não vê nenhum serviço.",
    "No tiene ningún rol en ningún proyecto, así que no ve ningún servicio.",
    "Δεν έχετε ρόλο σε κανένα έργο, γι' αυτό δεν βλέπετε καμία υπηρεσία.",
  ],
  "Change the roles in the city": [
    "Alterar as funções na cidade",
    "Cambiar los roles en la ciudad",
    "Αλλαγή των ρόλων στην πόλη",
  ],
  "Your password is changed, and all your logins have ended. Log in with the new password.": [
    "A sua palavra-passe foi alterada e todas as suas sessões terminaram. Inicie sessão com a nova palavra-passe.",
    "Su contraseña ha cambiado y todas sus sesiones han terminado. Inicie sesión con la nueva contraseña.",
    "Ο κωδικός πρόσβασής σας άλλαξε και όλες οι συνδέσεις σας τερματίστηκαν. Συνδεθείτε με τον νέο κωδικό.",
  ],
  "This city requires two-factor login. Turn it on to continue.": [
    "Esta cidade exige autenticação de dois fatores. Ative-a para continuar.",
    "Esta ciudad exige la verificación en dos pasos. Actívela para continuar.",
    "Αυτή η πόλη απαιτεί σύνδεση δύο παραγόντων. Ενεργοποιήστε την για να συνεχίσετε.",
  ],
  "Two-factor login is on.": [
    "A autenticação de dois fatores está ativa.",
    "La verificación en dos pasos está activada.",
    "Η σύνδεση δύο παραγόντων είναι ενεργή.",
  ],
  "Log out, and log in with a code.": [
    "Termine a sessão e inicie-a com um código.",
    "Cierre la sesión e iníciela con un código.",
    "Αποσυνδεθείτε και συνδεθείτε με έναν κωδικό.",
  ],
  "The city's rule applies, and a project cannot switch it off.": [
    "Aplica-se a regra da cidade, e um projeto não a pode desativar.",
    "Se aplica la regla de la ciudad, y un proyecto no puede desactivarla.",
    "Ισχύει ο κανόνας της πόλης, και ένα έργο δεν μπορεί να τον απενεργοποιήσει.",
  ],
  "Empty: the project has no rule of its own.": [
    "Vazio: o projeto não tem regra própria.",
    "Vacío: el proyecto no tiene regla propia.",
    "Κενό: το έργο δεν έχει δικό του κανόνα.",
  ],
  "A request waits for approval": [
    "Um pedido aguarda aprovação",
    "Una solicitud espera aprobación",
    "Ένα αίτημα περιμένει έγκριση",
  ],
  "An approval executes nothing: {name} has to repeat the action.": [
    "Uma aprovação não executa nada: {name} tem de repetir a ação.",
    "Una aprobación no ejecuta nada: {name} debe repetir la acción.",
    "Η έγκριση δεν εκτελεί τίποτα: ο χρήστης {name} πρέπει να επαναλάβει την ενέργεια.",
  ],
  Reject: ["Rejeitar", "Rechazar", "Απόρριψη"],
  Withdraw: ["Retirar o pedido", "Retirar la solicitud", "Απόσυρση"],
  "Close the emergency access": [
    "Encerrar o acesso de emergência",
    "Cerrar el acceso de emergencia",
    "Κλείσιμο της πρόσβασης έκτακτης ανάγκης",
  ],
  "Switched off for maintenance": [
    "Desligado para manutenção",
    "Apagado por mantenimiento",
    "Απενεργοποιημένος για συντήρηση",
  ],
  "This command keeps a service running without this server": [
    "Este comando mantém um serviço a funcionar sem este servidor",
    "Este comando mantiene un servicio en marcha sin este servidor",
    "Αυτή η εντολή διατηρεί μια υπηρεσία σε λειτουργία χωρίς αυτόν τον διακομιστή",
  ],
  "The console cannot switch the servers on again.": [
    "A consola não consegue voltar a ligar os servidores.",
    "La consola no puede volver a encender los servidores.",
    "Η κονσόλα δεν μπορεί να ενεργοποιήσει ξανά τους διακομιστές.",
  ],
  "Only administrators and operators add host names": [
    "Só administradores e operadores adicionam nomes de domínio",
    "Solo los administradores y operadores añaden nombres de host",
    "Μόνο διαχειριστές και χειριστές προσθέτουν ονόματα τομέα",
  ],
  "Install security updates now": [
    "Instalar agora as atualizações de segurança",
    "Instalar ahora las actualizaciones de seguridad",
    "Εγκατάσταση ενημερώσεων ασφαλείας τώρα",
  ],
  "Stop using OAuth": ["Deixar de usar OAuth", "Dejar de usar OAuth", "Διακοπή χρήσης OAuth"],
} satisfies Texts;
